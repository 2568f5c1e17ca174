{{/* The variables of the archive. The tools in a pod read them too. */}}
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
{{- if $archive.keySecret }}
{{- $_ := set $variables "ARCHIVE_KEY_FILE" "/etc/raftkv/archive/key" }}
{{- end }}
{{- range $name, $value := $variables }}
{{- if $value }}
- name: RAFTKV_{{ $name }}
  value: {{ quote $value }}
{{- end }}
{{- end }}
{{- end }}
