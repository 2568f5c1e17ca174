{{- $name := include "raftkv.name" . }}
{{- with .Values.metrics.serviceMonitor }}
{{- if .enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  labels: {{- include "raftkv.labels" $ | fromYaml | merge (dict) .labels | toYaml | nindent 4 }}
spec:
  # Only the headless Service, so that each pod is one target.
  selector:
    matchLabels:
      {{- include "raftkv.selector" $ | nindent 6 }}
      app.kubernetes.io/component: peers
  jobLabel: app.kubernetes.io/name
  endpoints:
    - port: http
      path: /metrics
      scheme: https
      interval: {{ .interval }}
      tlsConfig:
        serverName: {{ $name }}
        ca:
          secret: {{ include "raftkv.caCertificate" $ }}
      authorization:
        credentials:
          name: {{ default (include "raftkv.metricsSecret" $) .existingSecret | quote }}
          key: token
{{- end }}
{{- end }}
{{- with .Values.metrics.prometheusRule }}
{{- if .enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{- include "raftkv.labels" $ | fromYaml | merge (dict) .labels | toYaml | nindent 4 }}
spec: {{- $.Files.Get "alerts.yml" | fromYaml | toYaml | nindent 2 }}
{{- end }}
{{- end }}
