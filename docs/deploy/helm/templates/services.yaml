{{- define "raftkv.peersService" }}
{{- $name := include "raftkv.group" . -}}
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
    - {name: grpc, port: 9001, targetPort: grpc, appProtocol: tls}
    - {name: http, port: 8001, targetPort: http, appProtocol: tls}
    {{- if .shard }}
    - {name: resp, port: 7001, targetPort: resp, appProtocol: tls}
    {{- end }}
{{- end }}
{{- include "raftkv.eachGroup" (list . "raftkv.peersService" "\n---\n") }}
---
# The address for clients. Any ready node serves {{ if include "raftkv.shards" . }}or redirects {{ end }}any request.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "raftkv.name" . }}
  labels: {{- include "raftkv.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "raftkv.selector" . | nindent 4 }}
  ports:
    - {name: resp, port: 7001, targetPort: resp, appProtocol: tls}
    - {name: http, port: 8001, targetPort: http, appProtocol: tls}
