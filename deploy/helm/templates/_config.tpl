{{/* The list `nodes` of nodes.json. */}}
{{- define "quorate.nodes" -}}
{{- $nodes := list -}}
{{- range until (int .Values.initialReplicas) -}}
{{- $id := printf "%s-%d" (include "quorate.name" $) . -}}
{{- $nodes = append $nodes (dict "id" $id "addr" (printf "%s.%s:9001" $id (include "quorate.domain" $))) -}}
{{- end -}}
{{- toJson $nodes -}}
{{- end -}}

{{/* The configuration of the nodes. It does not depend on `replicas`, so that scaling makes no pod outdated. */}}
{{- define "quorate.nodeConfig" -}}
{{- range list "nodes" "cluster_secret" "cluster_secret_file" "tls" "client_auth" "client_tokens" "operator_tokens" "monitoring_tokens" "redis_addr" "peer_addr" "admin_addr" -}}
{{- if hasKey $.Values.config . -}}
{{- fail (printf "config.%s cannot be set, because the chart manages addresses and credentials: see its values.yaml" .) -}}
{{- end -}}
{{- end -}}

{{- $config := deepCopy .Values.config -}}
{{- $_ := set $config "nodes" (include "quorate.nodes" . | fromJsonArray) -}}
{{- if .Values.groups -}}
{{- $count := div (len $config.nodes) (int ($config.n | default 3)) -}}
{{- if lt $count 2 -}}
{{- fail "groups needs initialReplicas of at least twice config.n, which is 3 by default" -}}
{{- end -}}
{{- range $index, $node := $config.nodes -}}
{{- $_ = set $node "group" (printf "g%d" (add1 (div (mul $index $count) (len $config.nodes)))) -}}
{{- end -}}
{{- end -}}
{{- $_ = set $config "cluster_secret_file" "/etc/quorate-secret/secret" -}}

{{- $name := include "quorate.name" . -}}
{{- $host := printf "%s.%s" $name .Release.Namespace -}}
{{- $hosts := list $name $host (printf "%s.svc" $host) (printf "%s.svc.%s" $host .Values.clusterDomain) -}}
{{- $_ = set $config "allowed_hosts" (concat $hosts ($config.allowed_hosts | default list)) -}}

{{- if .Values.redis.enabled -}}
{{- $_ = set $config "redis_addr" ":6379" -}}
{{- end -}}

{{- if .Values.tls.enabled -}}
{{- $tls := dict -}}
{{- range $field, $key := pick .Values.tls "cert" "key" "ca" -}}
{{- $_ = set $tls $field (printf "/etc/quorate-tls/%s" $key) -}}
{{- end -}}
{{- $_ = set $config "tls" $tls -}}
{{- end -}}

{{- if .Values.tokens.enabled -}}
{{- $clients := list -}}
{{- range append .Values.tokens.clients (dict "name" "operator" "file" "operator.token") -}}
{{- $clients = append $clients (set (deepCopy .) "file" (printf "/etc/quorate-secret/%s" .file)) -}}
{{- end -}}
{{- $_ = set $config "client_auth" "token" -}}
{{- $_ = set $config "client_tokens" $clients -}}
{{- $_ = set $config "operator_tokens" (list (dict "file" "/etc/quorate-secret/operator.token")) -}}
{{- $_ = set $config "monitoring_tokens" (list (dict "file" "/etc/quorate-secret/monitoring.token")) -}}
{{- else -}}
{{- $_ = set $config "client_auth" "none" -}}
{{- end -}}

{{- if and (or .Values.follower.enabled .Values.backup.enabled) (not (hasKey $config "max_backup_age_s")) -}}
{{- $_ = set $config "max_backup_age_s" (ternary "1h" "26h" .Values.follower.enabled) -}}
{{- end -}}
{{- toPrettyJson $config -}}
{{- end -}}

{{/* The configuration of the follower, the Jobs and the preStop hook, which use only the operator token. */}}
{{- define "quorate.jobConfig" -}}
{{- $tokens := list (dict "file" "/etc/quorate-secret/operator.token") -}}
{{- $nodes := include "quorate.nodes" . | fromJsonArray -}}
{{- toPrettyJson (dict "nodes" $nodes "client_auth" "token" "client_tokens" $tokens "operator_tokens" $tokens) -}}
{{- end -}}
