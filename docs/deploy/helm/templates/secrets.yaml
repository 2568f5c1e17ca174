{{- /*
Generated Secrets. A rollback applies an old manifest again, which would bring back a revoked password
or a replaced CA. So they are hooks, which are rendered only if the API server lacks their data. Like
the claims, they outlive the release.

Under `helm template` every lookup is empty, even that of a list, and they are plain resources.
*/}}
{{- define "raftkv.secret" }}
{{- $release := .root.Release }}
{{- $live := (lookup "v1" "Secret" $release.Namespace .name).data | default dict }}
{{- if not (deepEqual $live (merge (dict) .data $live)) }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ .name }}
  labels:
    {{- include "raftkv.labels" .root | nindent 4 }}
    app.kubernetes.io/managed-by: {{ $release.Service }}
  annotations:
    helm.sh/resource-policy: keep
    {{- if lookup "v1" "Secret" $release.Namespace "" }}
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-1"
    # An earlier version of the chart can then adopt it.
    meta.helm.sh/release-name: {{ quote $release.Name }}
    meta.helm.sh/release-namespace: {{ quote $release.Namespace }}
    {{- end }}
data: {{- toYaml .data | nindent 2 }}
{{- end }}
{{- end }}

{{- /*
Fails if the chart must not generate a Secret, because both sites need the same one, or because each
rendering would replace it. Tools that render repeatedly already need their own password and
certificates. Another key would make the archive unreadable, so either of those signs is enough for it.
*/}}
{{- define "raftkv.checkGenerated" }}
{{- $namespace := .root.Release.Namespace }}
{{- if and (.root.Values.site).standby (not (lookup "v1" "Secret" $namespace .name)) }}
{{- fail (printf "a standby needs the other site's Secret %s; copy it, or %s" .name .advice) }}
{{- else if and (or .root.Values.auth.existingSecret .hasOwnTls) (not (lookup "v1" "Secret" $namespace "")) }}
{{- fail (printf "'helm template' cannot read Secrets, and would generate another %s each time; %s" .name .advice) }}
{{- end }}
{{- end }}

{{- if not .Values.auth.existingSecret }}
{{- $name := include "raftkv.passwordSecret" . }}
{{- if and (.Values.site).join (not (lookup "v1" "Secret" .Release.Namespace $name)) }}
{{- fail "site.join needs the other site's password, but the chart would generate one; copy that site's Secret, and set auth.existingSecret" }}
{{- end }}
{{- $password := lookup "v1" "Secret" .Release.Namespace $name | dig "data" "password" (randAlphaNum 43 | b64enc) }}
{{- include "raftkv.secret" (dict "root" . "name" $name "data" (dict "password" $password)) }}
{{- end }}

{{- $keySecret := include "raftkv.keySecret" . }}
{{- if and $keySecret (not .Values.archive.keySecret) }}
{{- include "raftkv.checkGenerated" (dict "root" . "name" $keySecret "hasOwnTls" (or .Values.tls.existingSecret .Values.tls.certManager.enabled) "advice" "set archive.keySecret, or archive.encrypt=false") }}
{{- if and .Values.archive.restore (not (lookup "v1" "Secret" .Release.Namespace $keySecret)) }}
{{- fail "archive.restore needs the archive's key; set archive.keySecret, or archive.encrypt=false if it has none" }}
{{- end }}
{{- $key := lookup "v1" "Secret" .Release.Namespace $keySecret | dig "data" "key" (randBytes 32 | b64enc) }}
{{- include "raftkv.secret" (dict "root" . "name" $keySecret "data" (dict "key" $key)) }}
{{- end }}

{{- with include "raftkv.metricsSecret" . }}
{{- $advice := "set metrics.serviceMonitor.existingSecret" }}
{{- if include "raftkv.hasVariable" (list $ "RAFTKV_ACLFILE") }}
{{- fail (print "the chart cannot add the ServiceMonitor's user to your RAFTKV_ACLFILE; add a user with +info, and " $advice) }}
{{- end }}
{{- include "raftkv.checkGenerated" (dict "root" $ "name" . "advice" $advice) }}
{{- $token := lookup "v1" "Secret" $.Release.Namespace . | dig "data" "token" (print "raftkv-metrics:" (randAlphaNum 43) | b64enc) }}
{{- $user := printf "user raftkv-metrics on #%s +info\n" (b64dec $token | trimPrefix "raftkv-metrics:" | sha256sum) }}
{{- include "raftkv.secret" (dict "root" $ "name" . "data" (dict "token" $token "users.acl" (b64enc $user))) }}
{{- end }}

{{- if not (or .Values.tls.existingSecret .Values.tls.certManager.enabled) }}
{{- $name := include "raftkv.name" . }}
{{- $data := (lookup "v1" "Secret" .Release.Namespace (print $name "-tls")).data | default dict }}

{{- /* The CA's key has a Secret of its own, which no pod mounts. */}}
{{- $stored := (lookup "v1" "Secret" .Release.Namespace (default (print $name "-ca") .Values.tls.caSecret)).data }}
{{- $ca := dict }}
{{- if and .Values.tls.caSecret (not (and $stored (get $stored "ca.pem") (get $stored "ca.key"))) }}
{{- fail (printf "tls.caSecret: found no Secret %s with ca.pem and ca.key. 'helm template' cannot read Secrets, and needs tls.existingSecret or tls.certManager" .Values.tls.caSecret) }}
{{- else if $stored }}
{{- $ca = buildCustomCert (get $stored "ca.pem") (get $stored "ca.key") }}
{{- else if $data }}
{{- fail (printf "the Secret %s-tls exists, but %s-ca with its CA does not. Set tls.existingSecret=%s-tls to keep it, or delete it and then all pods to change the CA" $name $name $name) }}
{{- else if (.Values.site).join }}
{{- fail "site.join needs the other site's CA, but the chart would generate one; set tls.caSecret, tls.existingSecret or tls.certManager" }}
{{- else }}
{{- $ca = genCAWithKey (print $name " CA") 7300 (genPrivateKey "ecdsa") }}
{{- end }}
{{- if not .Values.tls.caSecret }}
{{- include "raftkv.secret" (dict "root" . "name" (print $name "-ca") "data" (dict "ca.pem" (b64enc $ca.Cert) "ca.key" (b64enc $ca.Key))) }}
{{- end }}

{{- $settings := include "raftkv.certificateSettings" . | b64enc }}
{{- if or (ne (get $data "settings") $settings) (ne (get $data "ca.pem") (b64enc $ca.Cert)) }}
{{- $data = dict "settings" $settings "ca.pem" (b64enc $ca.Cert) }}
{{- range include "raftkv.eachGroup" (list . "raftkv.possiblePods" " ") | splitList " " }}
{{- $hosts := include "raftkv.hosts" (list $ .) | fromJsonArray }}
{{- $issued := genSignedCertWithKey . (list "127.0.0.1" "::1") $hosts (int $.Values.tls.days) $ca (genPrivateKey "ecdsa") }}
{{- $_ := set $data (print . ".pem") (b64enc $issued.Cert) }}
{{- $_ := set $data (print . ".key") (b64enc $issued.Key) }}
{{- end }}
{{- end }}
{{- include "raftkv.secret" (dict "root" . "name" (print $name "-tls") "data" $data) }}
{{- else if .Values.tls.caSecret }}
{{- fail "tls.caSecret is set together with tls.existingSecret or tls.certManager.enabled; choose one" }}
{{- end }}
