{{- $restore := .Values.restore -}}
{{- if or $restore.asOf $restore.file -}}
{{- if .Release.IsUpgrade -}}
{{- fail "a restore is not a part of the release: pass restore.* to `helm template --show-only templates/restore.yaml`, and its output to `kubectl create`" -}}
{{- end -}}
{{- if and $restore.asOf $restore.file -}}
{{- fail "set either restore.asOf or restore.file" -}}
{{- end -}}

{{- $args := list "import" -}}
{{- if $restore.overwrite }}{{ $args = append $args "--overwrite" }}{{ end -}}
{{- if $restore.dryRun }}{{ $args = append $args "--dry-run" }}{{ end -}}
{{- with $restore.prefix }}{{ $args = append $args (printf "--prefix=%s" .) }}{{ end -}}
{{- if not (kindIs "invalid" $restore.db) }}{{ $args = append $args (printf "--db=%d" (int $restore.db)) }}{{ end -}}
{{- $claim := "" -}}
{{- $url := ternary (include "quorate.bucketUrl" .) "" (empty $restore.claim) -}}
{{- if $restore.file -}}
{{- $args = append $args (printf "%s/backups/%s" $url (base $restore.file)) -}}
{{- $claim = include "quorate.backupClaim" . -}}
{{- else -}}
{{- /* Unix seconds from a values file are a float, which would be printed with an exponent. */ -}}
{{- $time := ternary $restore.asOf (int64 $restore.asOf) (kindIs "string" $restore.asOf) -}}
{{- $args = concat $args (list (printf "--as-of=%v" $time) (printf "%s/archive" ($url | default "/backups"))) -}}
{{- $claim = include "quorate.archiveClaim" . -}}
{{- end -}}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "quorate.metadata" (list . "-restore") | nindent 2 }}
  # If this is passed to `helm install`, a later `helm rollback` must not restore the data again.
  annotations: {helm.sh/hook: post-install}
spec:
  # A retry could overwrite what clients have written since the failure.
  backoffLimit: 0
  template:
    {{- $pod := dict "root" . "role" "restore" "args" $args "resources" $restore.resources "restartPolicy" "Never" "readOnly" true "identity" $restore.identitySecretName }}
    {{- include "quorate.jobTemplate" (set $pod "claim" (ternary ($restore.claim | default $claim) "" (empty $url))) | nindent 4 }}
{{- end }}
