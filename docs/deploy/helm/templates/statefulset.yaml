{{- include "raftkv.eachGroup" (list . "raftkv.statefulSet" "\n---\n") }}
{{- define "raftkv.statefulSet" }}
{{- $name := include "raftkv.group" . }}
{{- $certManager := .Values.tls.certManager.enabled }}
{{- $annotations := dict }}
{{- if not .Values.metrics.serviceMonitor.enabled }}
{{- $annotations = dict "prometheus.io/scrape" "true" "prometheus.io/scheme" "https" "prometheus.io/port" "8001" "prometheus.io/path" "/metrics" }}
{{- end }}
{{- if not (or $certManager .Values.tls.existingSecret) }}
{{- $_ := set $annotations "checksum/certificates" (include "raftkv.certificateSettings" .) }}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "raftkv.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-peers
  replicas: {{ .Values.replicas }}
  # The default would wait for the first pod to be ready, which it cannot be alone.
  # A rolling update replaces one pod at a time from the highest, even while a lower one is down.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "raftkv.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- merge (include "raftkv.labels" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      annotations: {{- merge (dict) .Values.podAnnotations $annotations | toYaml | nindent 8 }}
    spec:
      {{- include "raftkv.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: 60
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ eq .Values.spread.zones "required" | ternary "DoNotSchedule" "ScheduleAnyway" }}
          labelSelector:
            matchLabels: {{- include "raftkv.selector" . | nindent 14 }}
      affinity: {{- include "raftkv.antiAffinity" . | fromYaml | merge (deepCopy .Values.affinity) | toYaml | nindent 8 }}
      {{- if $certManager }}
      initContainers:
        # A subPath mount would hide the other nodes' keys too, but would never see a renewal.
        - name: certificate
          {{- include "raftkv.container" . | nindent 10 }}
          restartPolicy: Always
          command:
            - sh
            - -c
            - |
              trap exit TERM
              cd /etc/raftkv/tls
              while true; do
                for file in ca.pem node.pem node.key; do
                  issued=/etc/raftkv/issued/$RAFTKV_NODE_ID/$file
                  cmp -s "$issued" $file || { install -m 440 "$issued" new && mv -f new $file; }
                done
                sleep 5 & wait
              done
          env: {{- include "raftkv.nodeId" . | nindent 12 }}
          startupProbe:
            exec:
              command: [test, -s, /etc/raftkv/tls/node.key]
            periodSeconds: 2
            failureThreshold: 150
          {{- include "raftkv.smallResources" . | nindent 10 }}
          volumeMounts:
            - {name: issued, mountPath: /etc/raftkv/issued, readOnly: true}
            - {name: tls, mountPath: /etc/raftkv/tls}
      {{- end }}
      containers:
        - name: raftkv
          {{- include "raftkv.container" . | nindent 10 }}
          {{- if .Values.maintenance }}
          command: [sh, -c, "trap exit TERM; sleep infinity & wait"]
          {{- else }}
          args: [serve]
          {{- end }}
          env:
            {{- include "raftkv.nodeId" . | nindent 12 }}
            # All addresses, IPv6 and IPv4. On a system without IPv6, the node listens on 0.0.0.0.
            - name: RAFTKV_HOST
              value: "::"
            - name: RAFTKV_ADVERTISE_HOST
              value: $(RAFTKV_NODE_ID).{{ include "raftkv.advertisedDomain" . }}
            - name: RAFTKV_GRPC_PEERS
              valueFrom:
                configMapKeyRef: {name: {{ $name }}-members, key: members}
            # An empty pod joins the others, or founds the cluster if all are empty.
            - name: RAFTKV_AUTO_JOIN
              value: "true"
            # A pod reads the current list at each start, so it needs no restart before scaling.
            - name: RAFTKV_ALLOW_UNLISTED_VOTERS
              value: "true"
            {{- with (.Values.site).name }}
            - name: RAFTKV_SITE
              value: {{ quote . }}
            # From these nodes an empty pod learns the other site's IDs, which it then accepts as peers.
            - name: RAFTKV_JOIN
              valueFrom:
                configMapKeyRef: {name: {{ $name }}-members, key: join}
            {{- end }}
            {{- if (.Values.site).standby }}
            - name: RAFTKV_LEARNER
              value: "true"
            {{- end }}
            - name: RAFTKV_ROUTING
              value: {{ if or .shard .Values.clusterMode }}redirect{{ else }}forward{{ end }}
            {{- if and .Values.clusterMode (not .shard) }}
            - name: RAFTKV_STRICT_SLOTS
              value: "true"
            {{- end }}
            {{- if .shard }}
            - name: RAFTKV_SHARDS
              value: {{ include "raftkv.shards" . | quote }}
            - name: RAFTKV_SHARD
              value: {{ quote .shard }}
            - name: RAFTKV_SHARD_PEERS
              valueFrom:
                configMapKeyRef: {name: {{ include "raftkv.name" . }}-shards, key: peers}
            {{- end }}
            - name: RAFTKV_DATA_DIR
              value: /var/lib/raftkv/data
            - name: RAFTKV_REQUIREPASS_FILE
              value: /etc/raftkv/password/password
            {{- if include "raftkv.metricsSecret" . }}
            - name: RAFTKV_ACLFILE
              value: /etc/raftkv/metrics/users.acl
            {{- end }}
            - name: RAFTKV_TLS_CA_CERT_FILE
              value: /etc/raftkv/tls/ca.pem
            - name: RAFTKV_TLS_CERT_FILE
              value: /etc/raftkv/tls/node.pem
            - name: RAFTKV_TLS_KEY_FILE
              value: /etc/raftkv/tls/node.key
            # For `raftkv cluster` and `raftkv backup` inside a pod.
            - name: RAFTKV_ENDPOINT
              value: https://localhost:8001
            - name: RAFTKV_PASSWORD_FILE
              value: /etc/raftkv/password/password
            {{- include "raftkv.archiveVariables" . | replace "\n" "\n            " }}
            {{- range $setting, $items := .Values.cache }}
            {{- if $items }}
            - name: RAFTKV_CACHE_{{ upper $setting }}
              {{- /* Kubernetes expands $(NAME), and reads $$ as $. */}}
              value: {{ join " " $items | replace "$" "$$" | quote }}
            {{- end }}
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with .Values.archive.credentialsSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          ports:
            - {name: resp, containerPort: 7001}
            - {name: http, containerPort: 8001}
            - {name: grpc, containerPort: 9001}
          {{- if not .Values.maintenance }}
          # /livez also answers while the data loads, and without a leader.
          startupProbe:
            httpGet: {path: /livez, port: http, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 6
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /livez, port: http, scheme: HTTPS}
            periodSeconds: 10
            timeoutSeconds: 6
            failureThreshold: 6
          # /readyz waits up to 1.5 s for an election, so that a failover keeps the pods in service.
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 3
          lifecycle:
            # Keeps serving until the Service has stopped sending new connections.
            preStop:
              exec:
                command: [sleep, "5"]
          {{- end }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/raftkv}
            - {name: tmp, mountPath: /tmp}
            - {name: password, mountPath: /etc/raftkv/password, readOnly: true}
            {{- if $certManager }}
            - {name: tls, mountPath: /etc/raftkv/tls, readOnly: true}
            {{- else }}
            # Only this pod's files. They keep their contents until the pod restarts.
            - {name: tls, mountPath: /etc/raftkv/tls/ca.pem, subPath: ca.pem, readOnly: true}
            {{- range list "pem" "key" }}
            - name: tls
              mountPath: /etc/raftkv/tls/node.{{ . }}
              subPathExpr: $(RAFTKV_NODE_ID).{{ . }}
              readOnly: true
            {{- end }}
            {{- end }}
            {{- if .Values.archive.existingClaim }}
            - {name: archive, mountPath: /mnt/archive}
            {{- end }}
            {{- if include "raftkv.metricsSecret" . }}
            - {name: metrics-user, mountPath: /etc/raftkv/metrics, readOnly: true}
            {{- end }}
            {{- if include "raftkv.keySecret" . }}
            - {name: archive-key, mountPath: /etc/raftkv/archive, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        # For `raftkv import` inside a pod.
        - name: tmp
          emptyDir: {}
        # 288 is mode 0440.
        - name: password
          secret: {secretName: {{ include "raftkv.passwordSecret" . | quote }}, defaultMode: 288}
        {{- if $certManager }}
        - name: tls
          emptyDir: {medium: Memory}
        - name: issued
          projected:
            defaultMode: 288
            sources:
              {{- range include "raftkv.possiblePods" . | splitList " " }}
              - secret:
                  name: {{ . }}-tls
                  optional: true
                  items:
                    - {key: ca.crt, path: {{ . }}/ca.pem}
                    - {key: tls.crt, path: {{ . }}/node.pem}
                    - {key: tls.key, path: {{ . }}/node.key}
              {{- end }}
        {{- else }}
        - name: tls
          secret: {secretName: {{ include "raftkv.tlsSecret" . | quote }}, defaultMode: 288}
        {{- end }}
        {{- with .Values.archive.existingClaim }}
        - name: archive
          persistentVolumeClaim: {claimName: {{ quote . }}}
        {{- end }}
        {{- with include "raftkv.metricsSecret" . }}
        - name: metrics-user
          secret: {secretName: {{ quote . }}, defaultMode: 288}
        {{- end }}
        {{- with include "raftkv.keySecret" . }}
        - name: archive-key
          secret: {secretName: {{ quote . }}, defaultMode: 288}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.persistence.size }}}
{{- end }}
