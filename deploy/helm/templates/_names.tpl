{{/* The name of the StatefulSet and of the client Service. A node id is this name and an ordinal, in 32 characters. */}}
{{- define "quorate.name" -}}
{{- $name := .Values.fullnameOverride | default .Release.Name -}}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,26}[a-z0-9])?$" $name) -}}
{{- fail (printf "%q cannot be a part of node ids: use up to 28 lowercase letters, digits and hyphens, beginning with a letter, or set fullnameOverride" $name) -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{/* What follows the name of a pod in its host name. */}}
{{- define "quorate.domain" -}}
{{ include "quorate.name" . }}-nodes.{{ .Release.Namespace }}
{{- end -}}

{{- define "quorate.secretName" -}}
{{ .Values.secretName | default (include "quorate.name" .) }}
{{- end -}}

{{- define "quorate.tlsSecretName" -}}
{{ .Values.tls.secretName | default (printf "%s-tls" (include "quorate.name" .)) }}
{{- end -}}

{{- define "quorate.archiveClaim" -}}
{{ .Values.follower.existingClaim | default (printf "%s-archive" (include "quorate.name" .)) }}
{{- end -}}

{{- define "quorate.backupClaim" -}}
{{ .Values.backup.existingClaim | default (printf "%s-backups" (include "quorate.name" .)) }}
{{- end -}}

{{/* The URL of the bucket, or nothing. `helm upgrade --reuse-values` lacks the settings that an earlier chart did not have. */}}
{{- define "quorate.bucketUrl" -}}
{{ (.Values.bucket).url | default "" | trimSuffix "/" }}
{{- end -}}

{{/* The metadata of an object. Takes a list of the root context and the suffix of the object's name. */}}
{{- define "quorate.metadata" -}}
{{- $root := first . -}}
name: {{ printf "%s%s" (include "quorate.name" $root) (last .) | quote }}
namespace: {{ $root.Release.Namespace | quote }}
labels: {app.kubernetes.io/name: {{ include "quorate.name" $root | quote }}}
{{- end -}}
