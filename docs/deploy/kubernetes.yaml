# Three members and two client nodes. They need four secrets and your image; see docs/operating/deploy.md.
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
    tls = { certificate = "${CREWLET_NODE_ID}.pem", key = "${CREWLET_NODE_ID}.key", ca = "ca.pem" }

    [stream.cluster.clients]
    port = 4222
    credentials_file = "join-credentials"

    [stream.cluster.peers]
    crewlet-0 = "crewlet-0.crewlet-peers:6222"
    crewlet-1 = "crewlet-1.crewlet-peers:6222"
    crewlet-2 = "crewlet-2.crewlet-peers:6222"

    [api]
    host = "0.0.0.0"
    auth.tokens = [
      { id = "operator", token_file = "api-token" },
      { id = "prometheus", token_file = "metrics-token", scopes = ["metrics"] },
    ]
    tls = { certificate = "${CREWLET_NODE_ID}.pem", key = "${CREWLET_NODE_ID}.key" }

    [backup]
    path = "/var/lib/crewlet/backups"
    every_seconds = 21600
    keep = 7
---
# The names of the members. The brokers must find each other before any pod can be ready.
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
    - name: clients
      port: 4222
---
# The API and the webhooks, on the members that are ready.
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
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: crewlet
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
          args: [run, /etc/crewlet/node.toml, --supervise, --reload-on-sighup, --watch-certificates]
          env:
            - name: CREWLET_NODE_ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            # For the commands of `kubectl exec`.
            - { name: CREWLET_API, value: "https://127.0.0.1:8080" }
            - { name: CREWLET_API_CA, value: /etc/crewlet/ca.pem }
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
            - name: clients
              containerPort: 4222
          # /health answers 200 while a node waits for a quorum, so an outage restarts no pod.
          startupProbe:
            httpGet: { path: /health, port: api, scheme: HTTPS }
            periodSeconds: 2
            failureThreshold: 30
          livenessProbe:
            httpGet: { path: /health, port: api, scheme: HTTPS }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # A node that drains listens for 10 s after /ready turns 503.
          readinessProbe:
            httpGet: { path: /ready, port: api, scheme: HTTPS }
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
              - secret: { name: crewlet-tls }
              - secret: { name: crewlet-metrics }
              - secret:
                  name: crewlet-join
                  items: [{ key: join-credentials, path: join-credentials }]
        - name: temporary
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          # This and the member's 1Gi of memory fit 75,000 messages a day. See docs/operating/store.md.
          requests: { storage: 10Gi }
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: crewlet-client
data:
  node.toml: |
    node.roles = ["seats", "workers"]
    # The API serves only the probes, and its token never leaves the pod. The members are always reached with TLS.
    node.trusted_network = true

    [stream.join]
    members = ["crewlet-0.crewlet-peers:4222", "crewlet-1.crewlet-peers:4222", "crewlet-2.crewlet-peers:4222"]
    credential_file = "join-credential"

    # For the probes.
    [api]
    host = "0.0.0.0"
---
# Client nodes have their own label, so the members' services, disruption budget and anti-affinity do not select them.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: crewlet-client
spec:
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: crewlet-client
  template:
    metadata:
      labels:
        app.kubernetes.io/name: crewlet-client
    spec:
      terminationGracePeriodSeconds: 95
      automountServiceAccountToken: false
      enableServiceLinks: false
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: crewlet-client
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: crewlet
          image: crewlet:local
          args: [run, /etc/crewlet/node.toml, --supervise, --reload-on-sighup, --watch-certificates]
          env:
            # The node writes its own API token there.
            - { name: XDG_DATA_HOME, value: /tmp }
          ports:
            - name: api
              containerPort: 8080
          startupProbe:
            httpGet: { path: /health, port: api }
            periodSeconds: 2
            failureThreshold: 30
          livenessProbe:
            httpGet: { path: /health, port: api }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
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
            - { name: settings, mountPath: /etc/crewlet, readOnly: true }
            - { name: temporary, mountPath: /tmp }
      volumes:
        - name: settings
          projected:
            defaultMode: 288 # 0440
            sources:
              - configMap: { name: crewlet-client }
              - secret:
                  name: crewlet-join
                  items: [{ key: join-credential, path: join-credential }]
        - name: temporary
          emptyDir: {}
