{{- $name := include "raftkv.name" . -}}
# The names at which the nodes reach each other: {{ $name }}-0.{{ $name }}-peers and so on.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-peers
  labels:
    {{- include "raftkv.labels" . | nindent 4 }}
    app.kubernetes.io/component: peers
spec:
  clusterIP: None
  # A pod is ready only once there is a leader, and an election needs these names.
  publishNotReadyAddresses: true
  selector: {{- include "raftkv.selector" . | nindent 4 }}
  ports:
    - {name: grpc, port: 9001, targetPort: grpc}
    - {name: http, port: 8001, targetPort: http}
---
# The address for clients. Any ready node serves any request.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "raftkv.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "raftkv.selector" . | nindent 4 }}
  ports:
    - {name: resp, port: 7001, targetPort: resp}
    - {name: http, port: 8001, targetPort: http}
