{{- /* Checks the values of `site`, which `--reuse-values` may lack. */}}
{{- $site := .Values.site | default dict }}
{{- $hasServices := ($site.podServices).enabled }}
{{- $isSharded := include "raftkv.shards" . }}
{{- if and (not $site.name) (or $site.standby $site.join $site.domain) }}
{{- fail "site.standby, site.join and site.domain need site.name" }}
{{- else if and $site.standby (not $site.join) }}
{{- fail "site.standby needs site.join, with addresses of the main site's pods" }}
{{- else if and (not $site.domain) (or $site.join $hasServices) }}
{{- fail (printf "site.join and site.podServices need site.domain, under which the other site reaches these pods; within one Kubernetes cluster, that is %s-peers.%s.svc" (include "raftkv.group" (set (omit .) "shard" (and $isSharded "{shard}"))) .Release.Namespace) }}
{{- else if and $site.join .Values.archive.restore }}
{{- fail "archive.restore and site.join are both set, but empty pods get their data from the other site; choose one" }}
{{- else if and (not $isSharded) (contains "{shard}" (print $site.domain $site.join)) }}
{{- fail "site.domain or site.join has {shard}, but shards is 1; give both sites the same shards" }}
{{- end }}
{{- range $site.join }}
{{- if or (not (regexMatch `^https://([-.\w]|\{shard\}|\[[0-9a-f:]+\])+:([0-9]|\{shard\})+$` .)) (regexMatch ":[79]001$" .) }}
{{- fail (printf "site.join: %q is not https://HOST:PORT with a node's HTTP port, usually 8001" .) }}
{{- else if and $isSharded (not (contains "{shard}" .)) }}
{{- fail (printf "site.join: %q lacks {shard}, but each shard joins its own nodes, such as https://raftkv-s{shard}-0.DOMAIN:8001" .) }}
{{- else if regexMatch (printf `//%s(-s\{shard\})?-[0-9]\.` (include "raftkv.name" $)) . }}
{{- fail (printf "site.join: %q has the name of one of this release's pods; name the other site's pods, and install a new site with site.standby=true" .) }}
{{- end }}
{{- end }}

{{- /* Another name would replace every pod by an empty one. */}}
{{- $base := include "raftkv.baseName" . }}
{{- range list "members" "shards" "standby" }}
{{- $live := lookup "v1" "ConfigMap" $.Release.Namespace (print $base "-" .) }}
{{- $installed := dig "data" "site" "" $live }}
{{- $isOwn := eq (dig "metadata" "labels" "app.kubernetes.io/instance" "" $live) $.Release.Name }}
{{- if and $isOwn (ne $installed (empty $site.standby | ternary "" $site.name)) }}
{{- fail (printf "node IDs cannot change; keep site.standby=%s, and move the voters with 'raftkv cluster switch-site'" (empty $installed | ternary "false" (print "true and site.name=" $installed))) }}
{{- end }}
{{- end }}
{{- if $site.standby }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $base }}-standby
  labels: {{- include "raftkv.labels" . | nindent 4 }}
data:
  site: {{ quote $site.name }}
{{- end }}

{{- if $hasServices }}
{{- include "raftkv.eachGroup" (list . "raftkv.podServices" "") }}
{{- end }}
{{- define "raftkv.podServices" }}
{{- range until (int .Values.replicas) }}
{{- $pod := printf "%s-%d" (include "raftkv.group" $) . }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $pod }}
  labels: {{- include "raftkv.labels" $ | nindent 4 }}
  {{- with $.Values.site.podServices.annotations }}
  annotations: {{- toYaml . | replace "{host}" (print $pod "." (include "raftkv.advertisedDomain" $)) | replace "{pod}" $pod | nindent 4 }}
  {{- end }}
spec:
  type: {{ default "LoadBalancer" $.Values.site.podServices.type }}
  # A standby is not ready without a leader, and its promotion needs these addresses.
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: {{ $pod }}
  ports:
    - {name: resp, port: 7001, targetPort: resp, appProtocol: tls}
    - {name: http, port: 8001, targetPort: http, appProtocol: tls}
    - {name: grpc, port: 9001, targetPort: grpc, appProtocol: tls}
{{- end }}
{{- end }}
