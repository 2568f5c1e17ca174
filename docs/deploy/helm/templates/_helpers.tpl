{{/*
The name of the StatefulSet and of the client Service. A pod's name is its node ID, which has at most
32 characters. A name that is too long, or invalid for a Service, is altered and gets a hash.
*/}}
{{- define "raftkv.name" -}}
{{- $name := include "raftkv.baseName" . }}
{{- if (.Values.site).standby }}
{{- $name = print $name "-" .Values.site.name }}
{{- end }}
{{- include "raftkv.validName" $name }}
{{- end }}

{{/* The name without a standby's site. */}}
{{- define "raftkv.baseName" -}}
{{- $name := ternary .Release.Name (print .Release.Name "-raftkv") (contains "raftkv" .Release.Name) }}
{{- default $name .Values.fullnameOverride | include "raftkv.validName" }}
{{- end }}

{{- define "raftkv.validName" -}}
{{- if regexMatch "^[a-z][-a-z0-9]{0,29}$" . }}
{{- . }}
{{- else }}
{{- regexReplaceAll "^[^a-z]+" . "" | replace "." "-" | trunc 21 | trimAll "-" }}-{{ sha256sum . | trunc 8 }}
{{- end }}
{{- end }}

{{/*
The only label in selectors, which are immutable. It holds the name, so that releases in one
namespace do not select each other's pods. Outside a shard's objects, it selects all shards.
*/}}
{{- define "raftkv.selector" -}}
{{- if and (include "raftkv.shards" .) (not .shard) -}}
raftkv/shard-of: {{ include "raftkv.name" . }}
{{- else -}}
app.kubernetes.io/name: {{ include "raftkv.group" . }}
{{- end }}
{{- end }}

{{- define "raftkv.labels" -}}
app.kubernetes.io/name: {{ include "raftkv.group" . }}
app.kubernetes.io/instance: {{ quote .Release.Name }}
{{- if include "raftkv.shards" . }}
raftkv/shard-of: {{ include "raftkv.name" . }}
{{- end }}
{{- end }}

{{- define "raftkv.image" -}}
{{ .Values.image.repository }}:{{ default .Chart.AppVersion .Values.image.tag }}
{{- end }}

{{/*
The names of all pods that `replicas` allows. Each has a certificate from the start, so that scaling
neither restarts a pod nor races with the update of a Secret.
*/}}
{{- define "raftkv.possiblePods" -}}
{{- range until 9 }}{{ if . }} {{ end }}{{ include "raftkv.group" $ }}-{{ . }}{{ end }}
{{- end }}

{{/* The domain of the pods. Without redirects, an existing Secret's certificates need only the short one. */}}
{{- define "raftkv.peersDomain" -}}
{{ include "raftkv.group" . }}-peers
{{- if or .shard (not .Values.tls.existingSecret) }}.{{ .Release.Namespace }}.svc{{ end }}
{{- end }}

{{/* The domain of the addresses that the pods advertise. */}}
{{- define "raftkv.advertisedDomain" -}}
{{ (.Values.site).domain | default (include "raftkv.peersDomain" .) | replace "{shard}" (toString .shard) }}
{{- end }}

{{/* The value of --join. The site's own pods admit a new one while the other site is down. */}}
{{- define "raftkv.join" -}}
{{- range until (int .Values.replicas) }}
{{- if . }},{{ end }}https://{{ include "raftkv.group" $ }}-{{ . }}.{{ include "raftkv.advertisedDomain" $ }}:8001
{{- end }}
{{- range .Values.site.join }},{{ replace "{shard}" (toString $.shard) . }}{{ end }}
{{- end }}

{{/* The ID and gRPC address of each replica. */}}
{{- define "raftkv.members" -}}
{{- range until (int .Values.replicas) }}
{{- $pod := printf "%s-%d" (include "raftkv.group" $) . }}
{{- if . }},{{ end }}{{ $pod }}={{ $pod }}.{{ include "raftkv.advertisedDomain" $ }}:9001
{{- end }}
{{- end }}

{{/* The DNS names in a pod's certificate, as JSON. Takes the root context and the pod's name. */}}
{{- define "raftkv.hosts" -}}
{{- $root := first . }}
{{- $name := include "raftkv.name" $root }}
{{- $group := regexReplaceAll "-[0-9]$" (last .) "" }}
{{- $hosts := list }}
{{- range list (printf "%s.%s-peers" (last .) $group) $name }}
{{- $host := print . "." $root.Release.Namespace }}
{{- $hosts = concat $hosts (list (print $host ".svc") (print $host ".svc." $root.Values.clusterDomain) $host .) }}
{{- end }}
{{- with ($root.Values.site).domain }}
{{- $hosts = append $hosts (print (last $) "." (replace "{shard}" (regexFind "[0-9]+$" $group) .)) | uniq }}
{{- end }}
{{- concat $hosts (list "localhost") $root.Values.tls.extraHosts | toJson }}
{{- end }}

{{- define "raftkv.passwordSecret" -}}
{{ default (print (include "raftkv.name" .) "-password") .Values.auth.existingSecret }}
{{- end }}

{{/* The Secret with the user that the chart creates for the ServiceMonitor, if it does. */}}
{{- define "raftkv.metricsSecret" -}}
{{- with .Values.metrics.serviceMonitor }}
{{- if and .enabled (not .existingSecret) }}{{ include "raftkv.baseName" $ }}-metrics{{ end }}
{{- end }}
{{- end }}

{{- define "raftkv.tlsSecret" -}}
{{ default (print (include "raftkv.name" .) "-tls") .Values.tls.existingSecret }}
{{- end }}

{{/* The name and key of the Secret that holds the CA's certificate. */}}
{{- define "raftkv.caCertificate" -}}
{{- if .Values.tls.certManager.enabled -}}
{name: {{ include "raftkv.firstPod" . }}-tls, key: ca.crt}
{{- else -}}
{name: {{ include "raftkv.tlsSecret" . | quote }}, key: ca.pem}
{{- end }}
{{- end }}

{{/* The fields that all pods share. */}}
{{- define "raftkv.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- range list "imagePullSecrets" "serviceAccountName" "priorityClassName" "nodeSelector" "tolerations" }}
{{- if get $.Values . }}
{{ pick $.Values . | toYaml }}
{{- end }}
{{- end }}
{{- end }}

{{/* The fields that all containers share. */}}
{{- define "raftkv.container" -}}
image: {{ include "raftkv.image" . | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}

{{- define "raftkv.nodeId" -}}
- name: RAFTKV_NODE_ID
  valueFrom:
    fieldRef:
      fieldPath: metadata.name
{{- end }}

{{- define "raftkv.smallResources" -}}
resources:
  requests: {cpu: 10m, memory: 32Mi}
  limits: {memory: 64Mi}
{{- end }}

{{/* A hash of the values that generated certificates depend on. */}}
{{- define "raftkv.certificateSettings" -}}
{{ list .Values.tls.generation .Values.tls.days .Values.tls.extraHosts .Values.clusterDomain | toJson | print (include "raftkv.shards" .) (default "" (.Values.site).domain) | sha256sum | trunc 16 }}
{{- end }}

{{/* Not a second spread constraint, which would have no effect on machines without a zone. */}}
{{- define "raftkv.antiAffinity" -}}
{{- $selector := dict "matchLabels" (include "raftkv.selector" . | fromYaml) }}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector | toJson -}}
podAntiAffinity:
  {{- if eq .Values.spread.machines "required" }}
  requiredDuringSchedulingIgnoredDuringExecution: [{{ $term }}]
  {{- else }}
  preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ $term }}}]
  {{- end }}
{{- end }}
