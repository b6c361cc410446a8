# Three nodes of the key-value store. Create the Secret kv-key first; see README.md.

# The DNS name through which the pods find each other.
apiVersion: v1
kind: Service
metadata:
  name: kv-peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true # A pod must find the others before it can become ready.
  selector: { app: kv }
  ports:
    - { name: group, port: 7800 }
---
# The address for clients, which leads only to ready pods.
apiVersion: v1
kind: Service
metadata:
  name: kv
spec:
  selector: { app: kv }
  ports:
    - { name: http, port: 8080, targetPort: http }
---
# The store needs a majority of its pods, so nodes must be drained one at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kv
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: kv }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kv
spec:
  serviceName: kv-peers
  replicas: 3
  # By default, the second pod would wait for the first, which is never ready alone. Updates still
  # replace one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels: { app: kv }
  template:
    metadata:
      labels: { app: kv }
    spec:
      enableServiceLinks: false # The service kv would set KV_PORT to a URL.
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 40 # Covers preStop, the longest request and leaving the group.
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001 # Makes the key file readable, and the volume writable.
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app: kv }
      containers:
        - name: kv
          image: registry.example.org/neap-kv:1
          env:
            - name: KV_NAME
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
            - name: NEAP_CLUSTER_LABEL
              valueFrom:
                fieldRef: { fieldPath: metadata.namespace }
            - { name: KV_PEERS, value: kv-peers } # The pod's first search domain completes it.
            - { name: KV_QUOTA, value: 128MB } # At most 30 % of the memory limit.
            - { name: NEAP_VOTERS, value: "kv-0,kv-1,kv-2" }
            - { name: NEAP_DATA_DIR, value: /srv/kv }
            - { name: NEAP_KEY_FILE, value: /mnt/group.key }
            - { name: XDG_RUNTIME_DIR, value: /run } # For `neap repl --attach`.
          ports:
            - { name: http, containerPort: 8080 }
            - { name: group, containerPort: 7800 }
          readinessProbe:
            httpGet: { path: /ready, port: http }
            periodSeconds: 2
          # A restart does not bring back a majority, so this probe does not depend on the group.
          livenessProbe:
            httpGet: { path: /health, port: http }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          lifecycle:
            preStop: # Keeps serving until the service kv has stopped sending requests here.
              exec: { command: [sleep, "5"] }
          resources:
            requests: { cpu: 100m, memory: 128Mi }
            limits: { memory: 1Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: key, mountPath: /mnt, readOnly: true }
            - { name: run, mountPath: /run }
            - { name: data, mountPath: /srv }
      volumes:
        - name: key
          secret:
            secretName: kv-key
            defaultMode: 288 # 0440
        - name: run
          emptyDir: { medium: Memory }
  # Each pod keeps its volume through restarts, and also when the StatefulSet is deleted.
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 4Gi }
