{{- $name := include "raftkv.name" . }}
{{- $wanted := include "raftkv.shards" . | default "1" }}
{{- $live := lookup "v1" "ConfigMap" .Release.Namespace (print $name "-shards") | dig "data" "count" $wanted }}
{{- if lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $live = "1" }}
{{- end }}
{{- if ne $live $wanted }}
{{- fail (printf "shards cannot change from %s to %s; set shards=%s, or move the data into a new release, as in docs/operate/reshard.md" $live $wanted $live) }}
{{- end }}
{{- if include "raftkv.shards" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-shards
  labels: {{- include "raftkv.labels" . | nindent 4 }}
data:
  count: {{ quote $wanted }}
  peers: {{ include "raftkv.eachGroup" (list . "raftkv.shardPeers" ",") | quote }}
{{- end }}
