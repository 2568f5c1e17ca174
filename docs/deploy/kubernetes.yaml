# Generated from the chart in helm/ by .ci/generate-manifests. Create the Secrets raftkv-tls and
# raftkv-password first, and set your own image; see ../reference/helm-chart.md.
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: raftkv
  labels:
    app.kubernetes.io/name: raftkv
    app.kubernetes.io/instance: "raftkv"
spec:
  maxUnavailable: 1
  # By default, pods that are not ready can block the drain of their machines.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: raftkv
---
# Not in the pod template, so that scaling restarts no pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: raftkv-members
  labels:
    app.kubernetes.io/name: raftkv
    app.kubernetes.io/instance: "raftkv"
data:
  members: raftkv-0=raftkv-0.raftkv-peers:9001,raftkv-1=raftkv-1.raftkv-peers:9001,raftkv-2=raftkv-2.raftkv-peers:9001
---
# The names at which the nodes reach each other: raftkv-0.raftkv-peers and so on.
apiVersion: v1
kind: Service
metadata:
  name: raftkv-peers
  labels:
    app.kubernetes.io/name: raftkv
    app.kubernetes.io/instance: "raftkv"
    app.kubernetes.io/component: peers
spec:
  clusterIP: None
  # A pod is ready only once there is a leader, and an election needs these names.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: raftkv
  ports:
    - {name: grpc, port: 9001, targetPort: grpc, appProtocol: tls}
    - {name: http, port: 8001, targetPort: http, appProtocol: tls}
---
# The address for clients. Any ready node serves any request.
apiVersion: v1
kind: Service
metadata:
  name: raftkv
  labels:
    app.kubernetes.io/name: raftkv
    app.kubernetes.io/instance: "raftkv"
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: raftkv
  ports:
    - {name: resp, port: 7001, targetPort: resp, appProtocol: tls}
    - {name: http, port: 8001, targetPort: http, appProtocol: tls}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: raftkv
  labels:
    app.kubernetes.io/name: raftkv
    app.kubernetes.io/instance: "raftkv"
spec:
  serviceName: raftkv-peers
  replicas: 3
  # The default would wait for the first pod to be ready, which it cannot be alone.
  # A rolling update replaces one pod at a time from the highest, even while a lower one is down.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels:
      app.kubernetes.io/name: raftkv
  template:
    metadata:
      labels:
        app.kubernetes.io/instance: raftkv
        app.kubernetes.io/name: raftkv
      annotations:
        prometheus.io/path: /metrics
        prometheus.io/port: "8001"
        prometheus.io/scheme: https
        prometheus.io/scrape: "true"
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      terminationGracePeriodSeconds: 60
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: raftkv
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: raftkv
              topologyKey: kubernetes.io/hostname
            weight: 100
      containers:
        - name: raftkv
          image: "raftkv:0.3.0"
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          args: [serve]
          env:
            - name: RAFTKV_NODE_ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            # All addresses, IPv6 and IPv4. On a system without IPv6, the node listens on 0.0.0.0.
            - name: RAFTKV_HOST
              value: "::"
            - name: RAFTKV_ADVERTISE_HOST
              value: $(RAFTKV_NODE_ID).raftkv-peers
            - name: RAFTKV_GRPC_PEERS
              valueFrom:
                configMapKeyRef: {name: raftkv-members, key: members}
            # An empty pod joins the others, or founds the cluster if all are empty.
            - name: RAFTKV_AUTO_JOIN
              value: "true"
            # A pod reads the current list at each start, so it needs no restart before scaling.
            - name: RAFTKV_ALLOW_UNLISTED_VOTERS
              value: "true"
            - name: RAFTKV_ROUTING
              value: forward
            - name: RAFTKV_DATA_DIR
              value: /var/lib/raftkv/data
            - name: RAFTKV_REQUIREPASS_FILE
              value: /etc/raftkv/password/password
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
            - name: RAFTKV_BACKUP_DIR
              value: "/var/lib/raftkv/backups"
            - name: RAFTKV_BACKUP_INTERVAL
              value: "1h"
            - name: RAFTKV_BACKUP_RETAIN
              value: "24"
          ports:
            - {name: resp, containerPort: 7001}
            - {name: http, containerPort: 8001}
            - {name: grpc, containerPort: 9001}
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
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 500m
          volumeMounts:
            - {name: data, mountPath: /var/lib/raftkv}
            - {name: tmp, mountPath: /tmp}
            - {name: password, mountPath: /etc/raftkv/password, readOnly: true}
            # Only this pod's files. They keep their contents until the pod restarts.
            - {name: tls, mountPath: /etc/raftkv/tls/ca.pem, subPath: ca.pem, readOnly: true}
            - name: tls
              mountPath: /etc/raftkv/tls/node.pem
              subPathExpr: $(RAFTKV_NODE_ID).pem
              readOnly: true
            - name: tls
              mountPath: /etc/raftkv/tls/node.key
              subPathExpr: $(RAFTKV_NODE_ID).key
              readOnly: true
      volumes:
        # For `raftkv import` inside a pod.
        - name: tmp
          emptyDir: {}
        # 288 is mode 0440.
        - name: password
          secret: {secretName: "raftkv-password", defaultMode: 288}
        - name: tls
          secret: {secretName: "raftkv-tls", defaultMode: 288}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
