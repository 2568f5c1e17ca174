{{- if .Values.tls.certManager.enabled }}
{{- if .Values.tls.existingSecret }}
{{- fail "tls.existingSecret and tls.certManager.enabled are both set; choose one" }}
{{- end }}
{{- $name := include "raftkv.name" . }}
{{- $issuer := .Values.tls.certManager.issuerRef }}
{{- if not $issuer }}
{{- if and (.Values.site).join (not (lookup "v1" "Secret" .Release.Namespace (print $name "-issuer"))) }}
{{- fail "site.join needs the other site's CA, but cert-manager would generate one; set tls.certManager.issuerRef" }}
{{- end }}
{{- $issuer = dict "kind" "Issuer" "name" (print $name "-issuer") }}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-self-signed
  labels: {{- include "raftkv.labels" . | nindent 4 }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-issuer
  labels: {{- include "raftkv.labels" . | nindent 4 }}
spec:
  secretName: {{ $name }}-issuer
  isCA: true
  commonName: {{ $name }} CA
  duration: 175200h
  # Clients trust this key, so a renewal must keep it.
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never}
  issuerRef: {kind: Issuer, name: {{ $name }}-self-signed}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-issuer
  labels: {{- include "raftkv.labels" . | nindent 4 }}
spec:
  ca: {secretName: {{ $name }}-issuer}
{{- end }}
{{- range $group := include "raftkv.groups" . | splitList " " }}
{{- range until (int $.Values.replicas) }}
{{- $pod := printf "%s-%d" $group . }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $pod }}
  labels: {{- include "raftkv.labels" $ | nindent 4 }}
spec:
  secretName: {{ $pod }}-tls
  commonName: {{ $pod }}
  uris: ["urn:raftkv:node:{{ $pod }}"]
  dnsNames: {{- include "raftkv.hosts" (list $ $pod) | fromJsonArray | toYaml | nindent 4 }}
  usages: [digital signature, server auth, client auth]
  duration: {{ $.Values.tls.certManager.duration }}
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  issuerRef: {{- toYaml $issuer | nindent 4 }}
{{- end }}
{{- end }}
{{- end }}
