# An application with the proxy as a native sidecar, for Kubernetes 1.29 or later. It fits a Helm release
# named raftkv in the same namespace. Copy the init container and its volume into your own pod template.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: application
spec:
  selector:
    matchLabels: {app: application}
  template:
    metadata:
      labels: {app: application}
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        - name: raftkv-proxy
          image: raftkv:0.3.0
          # A sidecar starts before the application, and stops after it.
          restartPolicy: Always
          args:
            - proxy
            - --tls-ca-cert-file=/etc/raftkv/ca.pem
            # The kubelet probes the pod's address. The Redis port stays on loopback.
            - --http-listen=[::]:6380
            # The proxy learns any further pods from these.
            - raftkv-0.raftkv-peers:7001
            - raftkv-1.raftkv-peers:7001
            - raftkv-2.raftkv-peers:7001
          ports:
            - {name: proxy-http, containerPort: 6380}
          startupProbe:
            httpGet: {path: /livez, port: proxy-http, scheme: HTTP}
            periodSeconds: 1
            timeoutSeconds: 3
            failureThreshold: 30
          # The whole pod is not ready while no node can serve. Delete this probe if the application is
          # useful without raftkv.
          readinessProbe:
            httpGet: {path: /readyz, port: proxy-http, scheme: HTTP}
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 3
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: raftkv-ca, mountPath: /etc/raftkv, readOnly: true}
      containers:
        # Your application takes the place of this container.
        - name: application
          image: raftkv:0.3.0
          command: [sh, -c, "trap exit TERM; sleep infinity & wait"]
          env:
            - name: REDIS_PASSWORD
              valueFrom:
                secretKeyRef: {name: raftkv-password, key: password}
            - name: REDIS_URL
              value: redis://default:$(REDIS_PASSWORD)@127.0.0.1:6379
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
      volumes:
        - name: raftkv-ca
          secret:
            secretName: raftkv-tls
            # Only the CA's certificate. The Secret also holds the nodes' keys.
            items:
              - {key: ca.pem, path: ca.pem}
