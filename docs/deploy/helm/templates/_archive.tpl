{{/* Not empty if `extraEnv` sets a variable. Takes the root context and the variable's name. */}}
{{- define "raftkv.hasVariable" -}}
{{- range (first .).Values.extraEnv }}{{ if eq .name (last $) }}true{{ end }}{{ end }}
{{- end }}

{{/*
The Secret whose key encrypts the archive and backups, if any. Backups on a node's own volume need
none, because the data lies beside them. `--reuse-values` can leave out newer values, so their
defaults are repeated in this file.
*/}}
{{- define "raftkv.keySecret" -}}
{{- $archive := .Values.archive }}
{{- $leavesVolume := or $archive.url $archive.existingClaim (.Values.backup).url }}
{{- if $archive.keySecret }}
{{- $archive.keySecret }}
{{- else if and $leavesVolume (dig "encrypt" true $archive) (not (include "raftkv.hasVariable" (list . "RAFTKV_ARCHIVE_KEY_FILE"))) }}
{{- include "raftkv.baseName" . }}-archive-key
{{- end }}
{{- end }}

{{/* The variables of the archive and the backups. The tools in a pod read them too. */}}
{{- define "raftkv.archiveVariables" -}}
{{- $archive := .Values.archive }}
{{- $variables := dict "ARCHIVE_ENDPOINT" $archive.endpoint "ARCHIVE_REGION" $archive.region "ARCHIVE_INSTANCE_CREDENTIALS" $archive.instanceCredentials }}
{{- if and $archive.url $archive.existingClaim }}
{{- fail "archive.url and archive.existingClaim are both set; choose one" }}
{{- else if or $archive.url $archive.existingClaim }}
{{- $location := default "/mnt/archive/raftkv" $archive.url }}
{{- $variables = merge $variables (dict "ARCHIVE" $location "ARCHIVE_RETAIN" $archive.retain "ARCHIVE_RESTORE" $archive.restore) }}
{{- else if $archive.restore }}
{{- fail "archive.restore is set without an archive; set archive.url or archive.existingClaim" }}
{{- end }}
{{- $backup := .Values.backup | default dict }}
{{- if dig "enabled" true $backup }}
{{- $variables = merge $variables (dict "BACKUP_DIR" (default "/var/lib/raftkv/backups" $backup.url) "BACKUP_INTERVAL" $backup.interval "BACKUP_RETAIN" $backup.retain) }}
{{- else if $backup.url }}
{{- fail "backup.url is set, but backup.enabled is false; choose one" }}
{{- end }}
{{- if and $archive.keySecret (not (dig "encrypt" true $archive)) }}
{{- fail "archive.keySecret is set, but archive.encrypt is false; choose one" }}
{{- else if include "raftkv.keySecret" . }}
{{- $_ := set $variables "ARCHIVE_KEY_FILE" "/etc/raftkv/archive/key" }}
{{- end }}
{{- range $name, $value := $variables }}
{{- if and $value (not (include "raftkv.hasVariable" (list $ (print "RAFTKV_" $name)))) }}
- name: RAFTKV_{{ $name }}
  value: {{ quote $value }}
{{- end }}
{{- end }}
{{- end }}
