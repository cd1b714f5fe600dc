# A secure three-node cluster. Create the secrets galoo-node and galoo-operator first; see docs/operating/deployment.md.

# Gives each pod a stable name.
apiVersion: v1
kind: Service
metadata:
  name: galoo
  labels: {app.kubernetes.io/name: galoo}
spec:
  clusterIP: None
  # A node becomes ready only after it has reached the others, so their names must resolve before that.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: galoo}
  ports:
    - {name: grpc, port: 7400}
    - {name: http, port: 7480}
---
# Sends clients to ready nodes.
apiVersion: v1
kind: Service
metadata:
  name: galoo-client
  labels: {app.kubernetes.io/name: galoo}
spec:
  selector: {app.kubernetes.io/name: galoo}
  ports:
    - {name: grpc, port: 7400}
    - {name: postgres, port: 5433}
    - {name: http, port: 7480}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: galoo
spec:
  # Three replicas keep their quorum with one node down, whatever the size of the cluster.
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: galoo}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: galoo
spec:
  serviceName: galoo
  replicas: 3
  # The default policy would wait for the first pod to become ready, which it cannot without a quorum.
  podManagementPolicy: Parallel
  # A node is ready only once it has caught up. This is a further margin before a rolling update stops the next one.
  minReadySeconds: 10
  selector:
    matchLabels: {app.kubernetes.io/name: galoo}
  template:
    metadata:
      labels: {app.kubernetes.io/name: galoo}
    spec:
      automountServiceAccountToken: false
      # Service links would add variables that start with GALOO_.
      enableServiceLinks: false
      # Covers the preStop hook, the shutdown delay and the shutdown itself.
      terminationGracePeriodSeconds: 420
      securityContext:
        runAsNonRoot: true
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: galoo}
      topologySpreadConstraints:
        # DoNotSchedule is stricter, but needs a zone label on every machine.
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: galoo}
      containers:
        - name: galoo
          image: galoo:0.5.0
          args: [server, --json]
          env:
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            # The name stays when a pod loses its volume, which shows the cluster whom the new node replaces.
            - {name: GALOO_GRPC_ADVERTISE, value: "$(POD).galoo.$(NAMESPACE).svc:7400"}
            # Kubernetes 1.35 and later copy this label from the machine to the pod. Without it, the zone is empty.
            - name: GALOO_ZONE
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}
            # Lets load balancers see the node's 503 before its ports close.
            - {name: GALOO_SHUTDOWN_DELAY, value: 20s}
            # The founding nodes. Further pods join through them, so this list does not change with `replicas`.
            - name: GALOO_JOIN
              value: "galoo-0.galoo.$(NAMESPACE).svc:7400,\
                galoo-1.galoo.$(NAMESPACE).svc:7400,\
                galoo-2.galoo.$(NAMESPACE).svc:7400"
          ports:
            - {name: grpc, containerPort: 7400}
            - {name: postgres, containerPort: 5433}
            - {name: http, containerPort: 7480}
          # The port opens after the storage engine does. This allows ten minutes for that.
          startupProbe:
            httpGet: {path: /healthz, port: http, scheme: HTTPS}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 120
          # Succeeds without a quorum, which a restart would not restore.
          livenessProbe:
            httpGet: {path: /healthz, port: http, scheme: HTTPS}
            timeoutSeconds: 5
            failureThreshold: 6
          # Without a quorum, the response takes two seconds.
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: HTTPS}
            periodSeconds: 5
            timeoutSeconds: 5
          lifecycle:
            # Delays a stop by up to five minutes while another node is down or catching up.
            preStop:
              exec:
                command: [curl, --fail, --silent, --retry, "150", --retry-delay, "2", --retry-max-time, "300",
                  --cacert, /etc/galoo/certs/ca.crt, "https://localhost:7480/safe-to-stop"]
          resources:
            requests: {cpu: "2", memory: 4Gi}
            limits: {memory: 4Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/galoo}
            - {name: certs, mountPath: /etc/galoo/certs, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: certs
          secret: {secretName: galoo-node, defaultMode: 288} # 0440
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 100Gi}
---
# Fails until all founding nodes listen, and does nothing to a cluster that is already initialized.
apiVersion: batch/v1
kind: Job
metadata:
  name: galoo-init
spec:
  backoffLimit: 20
  # A job's template cannot change, so a finished job would block the next `kubectl apply` with a new image.
  ttlSecondsAfterFinished: 600
  template:
    spec:
      restartPolicy: OnFailure
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: init
          image: galoo:0.5.0
          args: [cluster, init]
          env:
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            - {name: GALOO_ADDR, value: "galoo-0.galoo.$(NAMESPACE).svc:7400"}
            - {name: GALOO_CERTS_DIR, value: /etc/galoo/operator}
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 128Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: operator, mountPath: /etc/galoo/operator, readOnly: true}
      volumes:
        - name: operator
          secret: {secretName: galoo-operator, defaultMode: 288} # 0440
