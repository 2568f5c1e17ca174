{{- include "raftkv.eachGroup" (list . "raftkv.disruptionBudget" "\n---\n") }}
{{- define "raftkv.disruptionBudget" }}
{{- if .Values.podDisruptionBudget.enabled -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "raftkv.group" . }}
  labels: {{- include "raftkv.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  # By default, pods that are not ready can block the drain of their machines.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "raftkv.selector" . | nindent 6 }}
{{- end }}
{{- end }}
