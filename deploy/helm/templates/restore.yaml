{{- $restore := .Values.restore -}}
{{- if or $restore.asOf $restore.file -}}
{{- /* `--reuse-values` can bring back a restore that an earlier chart has run, and of which the cluster has no record. */ -}}
{{- if and .Release.IsUpgrade (not $restore.id) -}}
{{- fail "without restore.id, a restore is not a part of the release: set that to restore now, or else clear restore.asOf and restore.file" -}}
{{- end -}}
{{- if and $restore.asOf $restore.file -}}
{{- fail "set either restore.asOf or restore.file" -}}
{{- end -}}

{{- /* Unix seconds from a values file are a float, which would be printed with an exponent. */ -}}
{{- $time := ternary $restore.asOf (int64 $restore.asOf) (kindIs "string" $restore.asOf) | default "" | toString -}}
{{- /* The cluster remembers this name. Never change how it is computed, or installed releases would restore again. */ -}}
{{- $request := list ($restore.id | default "" | toJson | trimAll "\"") $time ($restore.file | default "") ($restore.prefix | default "") $restore.db (not $restore.overwrite) -}}
{{- $args := list "import" (printf "--once=restore-%s" (toJson $request | sha256sum | trunc 16)) -}}
{{- if $restore.overwrite }}{{ $args = append $args "--overwrite" }}{{ end -}}
{{- if $restore.merge }}{{ $args = append $args "--merge" }}{{ end -}}
{{- if $restore.dryRun }}{{ $args = append $args "--dry-run" }}{{ end -}}
{{- range $restore.accept }}{{ $args = append $args (printf "--accept=%s" .) }}{{ end -}}
{{- with $restore.prefix }}{{ $args = append $args (printf "--prefix=%s" .) }}{{ end -}}
{{- if not (kindIs "invalid" $restore.db) }}{{ $args = append $args (printf "--db=%d" (int $restore.db)) }}{{ end -}}
{{- $claim := "" -}}
{{- $url := ternary (include "quorate.bucketUrl" .) "" (empty $restore.claim) -}}
{{- /* The path names a chosen claim, so that `--once` can tell it from another source. */ -}}
{{- $mount := ternary "/backups" (printf "/claims/%s" $restore.claim) (empty $restore.claim) -}}
{{- if $restore.file -}}
{{- $args = append $args (printf "%s%s/%s" $url $mount (base $restore.file)) -}}
{{- $claim = include "quorate.backupClaim" . -}}
{{- else -}}
{{- $args = concat $args (list (printf "--as-of=%v" $time) (printf "%s/archive" ($url | default $mount))) -}}
{{- $claim = include "quorate.archiveClaim" . -}}
{{- end -}}
{{- $pod := dict "root" . "role" "restore" "args" $args "restartPolicy" "Never" "readOnly" true "mountPath" $mount "identity" $restore.identitySecretName -}}
{{- $template := include "quorate.jobTemplate" (set $pod "claim" (ternary ($restore.claim | default $claim) "" (empty $url))) -}}
{{- /* The template of a Job is immutable, so a Job that stays in the release needs a new name for each new image. */ -}}
{{- $suffix := ternary "-restore" (printf "-restore-%s" (sha256sum $template | trunc 8)) (empty $restore.id) -}}
apiVersion: batch/v1
kind: Job
metadata: {{- include "quorate.metadata" (list . $suffix "restore") | nindent 2 }}
spec:
  # A restore that has begun to write cannot be retried: it could overwrite what clients have written since the failure.
  backoffLimit: 0
  template: {{- $template | nindent 4 }}
{{- end }}
