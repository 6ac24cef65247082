# A fleet of three members. It needs the secret `crewlet` and your image; see docs/operating/deploy.md.
apiVersion: v1
kind: ConfigMap
metadata:
  name: crewlet
data:
  node.toml: |
    store.path = "/var/lib/crewlet/node/node.db"

    [stream]
    store_dir = "/var/lib/crewlet/node/broker"

    [stream.cluster]
    name = "crewlet"
    secret_file = "cluster-secret"

    [stream.cluster.peers]
    crewlet-0 = "crewlet-0.crewlet-peers:6222"
    crewlet-1 = "crewlet-1.crewlet-peers:6222"
    crewlet-2 = "crewlet-2.crewlet-peers:6222"

    [api]
    host = "0.0.0.0"
    auth.tokens = [{ id = "operator", token_file = "api-token" }]
---
# The names of the pods. The brokers must find each other before any pod can be ready.
apiVersion: v1
kind: Service
metadata:
  name: crewlet-peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: crewlet
  ports:
    - name: cluster
      port: 6222
---
# The API and the webhooks, on the pods that are ready.
apiVersion: v1
kind: Service
metadata:
  name: crewlet
spec:
  selector:
    app.kubernetes.io/name: crewlet
  ports:
    - name: api
      port: 8080
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: crewlet
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: crewlet
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: crewlet
spec:
  replicas: 3
  serviceName: crewlet-peers
  # The first pod cannot become ready without the others.
  podManagementPolicy: Parallel
  # A ready pod may still lack records. Delete each pod after `crewlet ok-to-stop`.
  updateStrategy:
    type: OnDelete
  selector:
    matchLabels:
      app.kubernetes.io/name: crewlet
  template:
    metadata:
      labels:
        app.kubernetes.io/name: crewlet
    spec:
      # node.drain_seconds, a third of the lease TTL, and 60 s more.
      terminationGracePeriodSeconds: 95
      automountServiceAccountToken: false
      enableServiceLinks: false
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: crewlet
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        # Otherwise each start opens the node's keys to the group.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: crewlet
          image: crewlet:local
          args: [run, /etc/crewlet/node.toml, --reload-on-sighup]
          env:
            - name: CREWLET_NODE_ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            # For the commands of `kubectl exec`.
            - name: CREWLET_API_TOKEN
              valueFrom:
                secretKeyRef:
                  name: crewlet
                  key: api-token
          ports:
            - name: api
              containerPort: 8080
            - name: cluster
              containerPort: 6222
          # /health answers 200 while a node waits for a quorum, so an outage restarts no pod.
          startupProbe:
            httpGet: { path: /health, port: api }
            periodSeconds: 2
            failureThreshold: 30
          livenessProbe:
            httpGet: { path: /health, port: api }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # A node that drains listens for 10 s after /ready turns 503.
          readinessProbe:
            httpGet: { path: /ready, port: api }
            periodSeconds: 3
            timeoutSeconds: 3
            failureThreshold: 2
          resources:
            requests: { cpu: 500m, memory: 1Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - { name: data, mountPath: /var/lib/crewlet }
            - { name: settings, mountPath: /etc/crewlet, readOnly: true }
            - { name: temporary, mountPath: /tmp }
      volumes:
        - name: settings
          projected:
            defaultMode: 288 # 0440
            sources:
              - configMap: { name: crewlet }
              - secret: { name: crewlet }
        - name: temporary
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
