{{/*
The pod template of the follower or of a Job. With tokens, it gets neither the cluster secret nor the keys of the nodes.

root: the root context
role: the name of the container, and the suffix of the pod's label
args, resources: those of the container
claim, readOnly: the volume at /backups
restartPolicy: that of the pod
*/}}
{{- define "quorate.jobTemplate" -}}
{{- $root := .root -}}
{{- $values := $root.Values -}}
{{- $name := include "quorate.name" $root -}}
{{- $claimLabel := .claim | trunc 63 | trimAll "-." | quote -}}
metadata:
  labels: {app.kubernetes.io/name: {{ $name }}-{{ .role }}, quorate-claim: {{ $claimLabel }}}
spec:
  restartPolicy: {{ .restartPolicy }}
  {{- include "quorate.pod" $root | nindent 2 }}
  {{- if .readOnly }}
  # A ReadWriteOnce volume is attached to one machine. If no other pod has this label, the rule allows any machine.
  affinity:
    podAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        - topologyKey: kubernetes.io/hostname
          labelSelector: {matchLabels: {quorate-claim: {{ $claimLabel }}}}
  {{- end }}
  containers:
    - name: {{ .role }}
      {{- include "quorate.container" (list $root .resources) | nindent 6 }}
      args:
        {{- range .args }}
        {{- /* Kubernetes expands $(NAME) in arguments, and reduces $$ to $. */}}
        - {{ replace "$" "$$" . | quote }}
        {{- end }}
      env:
        {{- if $values.tokens.enabled }}
        - {name: QUORATE_CONFIG, value: /etc/quorate/nodes.json}
        {{- else }}
        - {name: QUORATE_NODE, value: "{{ $name }}.{{ $root.Release.Namespace }}:9001"}
        - name: QUORATE_CLUSTER_SECRET
          valueFrom: {secretKeyRef: {name: {{ include "quorate.secretName" $root | quote }}, key: secret}}
        {{- end }}
        {{- if $values.tls.enabled }}
        - {name: QUORATE_CA, value: /etc/quorate-tls/ca.crt}
        {{- end }}
      volumeMounts:
        - {name: backups, mountPath: /backups{{ if .readOnly }}, readOnly: true{{ end }}}
        - {name: tmp, mountPath: /tmp}
        {{- if $values.tokens.enabled }}
        - {name: config, mountPath: /etc/quorate, readOnly: true}
        - {name: secret, mountPath: /etc/quorate-secret, readOnly: true}
        {{- end }}
        {{- if $values.tls.enabled }}
        - {name: tls, mountPath: /etc/quorate-tls, readOnly: true}
        {{- end }}
  volumes:
    - name: backups
      persistentVolumeClaim: {claimName: {{ quote .claim }}}
    {{- include "quorate.tmpVolume" $root | nindent 4 }}
    {{- if $values.tokens.enabled }}
    - name: config
      configMap: {name: {{ quote $name }}, items: [{key: jobs.json, path: nodes.json}]}
    - name: secret
      secret:
        secretName: {{ include "quorate.secretName" $root | quote }}
        defaultMode: 0440
        items: [{key: operator.token, path: operator.token}]
    {{- end }}
    {{- if $values.tls.enabled }}
    - name: tls
      secret:
        secretName: {{ include "quorate.tlsSecretName" $root | quote }}
        items: [{key: {{ quote $values.tls.ca }}, path: ca.crt}]
    {{- end }}
{{- end -}}
