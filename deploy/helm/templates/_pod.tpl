{{/* The fields that all pods have. */}}
{{- define "quorate.pod" -}}
automountServiceAccountToken: false
# Service links set variables such as QUORATE_NODES_PORT, which could clash with quorate's own variables.
enableServiceLinks: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- range $field, $value := pick .Values "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ $field }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end -}}

{{/* The fields that all containers have. Takes a list of the root context and the container's `resources`. */}}
{{- define "quorate.container" -}}
{{- $root := first . -}}
{{- $resources := dict -}}
{{- range $kind, $amounts := last . -}}
{{- if $amounts }}{{ $_ := set $resources $kind (deepCopy $amounts) }}{{ end -}}
{{- end -}}
{{- with dig "limits" "memory" "" $resources -}}
{{- $resources = merge $resources (dict "requests" (dict "memory" .)) -}}
{{- end -}}
image: {{ printf "%s:%s" $root.Values.image.repository ($root.Values.image.tag | default $root.Chart.AppVersion) | quote }}
imagePullPolicy: {{ $root.Values.image.pullPolicy }}
{{- with $resources }}
resources: {{- toYaml . | nindent 2 }}
{{- end }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end -}}

{{- define "quorate.tmpVolume" -}}
- name: tmp
  {{- toYaml .Values.tmpVolume | nindent 2 }}
{{- end -}}

{{/* The spec of a claim. Takes a `storage` value. */}}
{{- define "quorate.claimSpec" -}}
accessModes: [ReadWriteOnce]
{{- with .className }}
storageClassName: {{ quote . }}
{{- end }}
resources: {requests: {storage: {{ .size }}}}
{{- end -}}
