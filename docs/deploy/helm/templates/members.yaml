{{- include "raftkv.eachGroup" (list . "raftkv.membership" "\n---\n") }}
{{- define "raftkv.membership" }}
{{- $name := include "raftkv.group" . -}}
# Not in the pod template, so that scaling restarts no pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-members
  labels: {{- include "raftkv.labels" . | nindent 4 }}
data:
  members: {{ include "raftkv.members" . }}
  {{- if (.Values.site).name }}
  join: {{ include "raftkv.join" . | quote }}
  {{- end }}

{{- /*
The Job changes the members before the StatefulSet changes, while the pods that leave still count for
the quorum. If `replicas` stays, it must not block the repair of a broken cluster. An upgrade then skips
it if no node can serve. A rollback and `helm template` cannot read the live StatefulSet, so the script
decides too: without a leader, it fails only if the number of pods is about to change.

The Job also refuses a rolling update that would lose the quorum. The StatefulSet first replaces its
highest pod and waits for it, so that pod may be down, but it does not wait for the lower ones. The check
is a script because the image may be an older release.
*/}}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $isNeeded := not $live }}
{{- if dig "status" "replicas" 0 $live }}
{{- $isInMaintenance := or .Values.maintenance (not (first $live.spec.template.spec.containers).readinessProbe) }}
{{- $isServing := and $live.status.readyReplicas (not $isInMaintenance) }}
{{- $isNeeded = or $isServing (ne (int $live.spec.replicas) (int .Values.replicas)) }}
{{- end }}
{{- $domain := empty .shard | ternary (print $name "-peers") (include "raftkv.peersDomain" .) }}
{{- $ca := include "raftkv.caCertificate" . | fromYaml }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-set-members
  labels: {{- include "raftkv.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-rollback{{ if $isNeeded }},pre-upgrade{{ end }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 4
  # Under Helm's default timeout, so that it never changes the members after Helm has given up.
  activeDeadlineSeconds: 240
  template:
    metadata:
      # Another name, so that the Services and the disruption budget do not select it.
      labels: {{- merge (dict "app.kubernetes.io/name" (print $name "-set-members")) (omit (include "raftkv.labels" . | fromYaml) "raftkv/shard-of") .Values.podLabels | toYaml | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "raftkv.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: set-members
          {{- include "raftkv.container" . | nindent 10 }}
          command:
            - sh
            - -c
            - |
              {{- with include "raftkv.shards" . }}
              if [ -n "$UNSHARDED_MEMBERS" ] || [ "${LIVE_SHARDS:-{{ . }}}" -ne {{ . }} ]; then
                echo "shards cannot change; restore a backup into a new release" && exit 1
              fi
              {{- end }}
              members={{ include "raftkv.members" . }}
              pods=$(getent hosts {{ include "raftkv.peersDomain" . }} | wc -l)
              listed=$(echo "${LIVE_MEMBERS:-$members}" | tr -cd = | wc -c)
              {{- if not (or .Values.allowQuorumLoss .Values.maintenance) }}
              if [ $pods -gt 0 ] && status=$(raftkv cluster status{{ with .shard }} --shard {{ . }}{{ end }}); then
                echo "$status" | awk -v listed=$listed -v highest={{ sub (int .Values.replicas) 1 }} '
                  $2 != "leader" && $2 != "follower" { next }
                  { own = $1 ~ /^{{ $name }}-[0-9]$/; ordinal = substr($1, length($1)) + 0 }
                  own && ordinal > highest { next }
                  { voters++; own_voters += own }
                  own && $3 == "healthy" { replaces_voter = 1 }
                  $3 == "healthy" || own && ordinal == highest { available++; next }
                  { down = down " " $1 " (" $3 ")" }
                  END {
                    if (own_voters < listed && own_voters <= highest) down = down " a pod that does not vote"
                    if (!replaces_voter || down == "" || available - 1 > voters / 2) exit 0
                    print "replacing a pod would lose the quorum, because these are not healthy:" down
                    print "repair them first, or upgrade with --set allowQuorumLoss=true"
                    exit 1
                  }' || exit 1
              fi
              {{- end }}
              if [ $listed -ne {{ .Values.replicas }} ] || [ $pods -gt {{ .Values.replicas }} ]; then
                exec raftkv cluster set-members --timeout 1m $members
              fi
              # Argo CD also runs this hook before there are any pods or Secrets.
              [ $pods -eq 0 ] || raftkv cluster set-members --timeout 10s $members ||
                echo "warning: cannot check the members; continuing, because replicas is unchanged"
          env:
            {{- if .shard }}
            - name: LIVE_SHARDS
              valueFrom:
                configMapKeyRef: {name: {{ include "raftkv.name" . }}-shards, key: count, optional: true}
            - name: UNSHARDED_MEMBERS
              valueFrom:
                configMapKeyRef: {name: {{ include "raftkv.name" . }}-members, key: members, optional: true}
            {{- end }}
            - name: LIVE_MEMBERS
              valueFrom:
                configMapKeyRef: {name: {{ $name }}-members, key: members, optional: true}
            - name: RAFTKV_ENDPOINT
              value: {{ range until (int .Values.replicas) }}{{ if . }},{{ end }}https://{{ $name }}-{{ . }}.{{ $domain }}:8001{{ end }}
            - name: RAFTKV_PASSWORD_FILE
              value: /etc/raftkv/password
            - name: RAFTKV_TLS_CA_CERT_FILE
              value: /etc/raftkv/ca.pem
          {{- include "raftkv.smallResources" . | nindent 10 }}
          volumeMounts:
            - {name: credentials, mountPath: /etc/raftkv, readOnly: true}
      volumes:
        - name: credentials
          projected:
            defaultMode: 288
            sources:
              - secret:
                  name: {{ include "raftkv.passwordSecret" . | quote }}
                  optional: true
                  items: [{key: password, path: password}]
              - secret:
                  name: {{ quote $ca.name }}
                  optional: true
                  items: [{key: {{ $ca.key }}, path: ca.pem}]
{{- end }}
