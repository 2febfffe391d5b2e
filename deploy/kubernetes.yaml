# Three nodes in Kubernetes, in the namespace `quorate`, without TLS or tokens. The Helm chart in helm/ has both.
#
#   kubectl create namespace quorate
#   kubectl -n quorate create secret generic quorate --from-literal=secret=$(openssl rand -hex 32)
#   kubectl apply -f kubernetes.yaml
#   kubectl -n quorate wait statefulset/quorate --for=jsonpath={.status.readyReplicas}=3 --timeout=10m
#
# Clients in any namespace can reach the cluster at http://quorate.quorate:9001 and redis://quorate.quorate:6379.
#
# Before you apply this file, replace `quorate:0.1.6` with your image, and set the size and storage class of the volumes.
# The volume settings cannot be changed here later. Use local disks or network block storage, so that synced writes are
# durable; see "Disks and file systems" in docs/operations/running.md.
#
# Applying a change restarts no pod. To upgrade or reconfigure the nodes, replace the pods one at a time with the script in
# this directory. See docs/operations/kubernetes.md.
#
#   kubectl apply -f kubernetes.yaml
#   kubectl -n quorate rollout restart statefulset/quorate    # only if the pod template is unchanged
#   ./kubernetes-rollout
#
# To add a node, leave the ConfigMap unchanged. The new pod is not ready until it has been added to the layout:
#
#   kubectl -n quorate scale statefulset/quorate --replicas 4
#   kubectl -n quorate exec quorate-0 -- /quorate layout                    # until it says "ready to join"
#   kubectl -n quorate exec quorate-0 -- /quorate layout change --add quorate-3 --yes
#   kubectl -n quorate exec quorate-0 -- /quorate layout wait
#
# To remove a node, remove the last pod, and never one of the first three. It can rejoin only with an empty volume:
#
#   kubectl -n quorate exec quorate-0 -- /quorate layout change --remove quorate-3 --yes
#   kubectl -n quorate exec quorate-3 -- /quorate ok-to-stop quorate-3 --wait --node 127.0.0.1:9001
#   kubectl -n quorate scale statefulset/quorate --replicas 3
#   kubectl -n quorate delete pvc data-quorate-3
#
# Keep `replicas` below equal to the number of nodes, because `kubectl apply` resets it.
#
# A new cluster is ready once all three pods run. "What has been tested" in docs/operations/kubernetes.md also covers this file.
#
# `just manifests` generates the rest of this file from the chart in helm/.
---
# Evict at most one pod at a time, so that the others keep a quorum. This applies to `kubectl drain` and
# kubernetes-rollout, but not to `kubectl delete pod` or a rolling update.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: "quorate"
  namespace: "quorate"
  labels:
    app.kubernetes.io/component: node
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/name: quorate
    app.kubernetes.io/version: 0.1.6
spec:
  maxUnavailable: 1
  selector: {matchLabels: {"app.kubernetes.io/name":"quorate"}}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: "quorate"
  namespace: "quorate"
  labels:
    app.kubernetes.io/component: node
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/name: quorate
    app.kubernetes.io/version: 0.1.6
data:
  nodes.json: |
    {
      "allowed_hosts": [
        "quorate",
        "quorate.quorate",
        "quorate.quorate.svc",
        "quorate.quorate.svc.cluster.local"
      ],
      "client_auth": "none",
      "cluster_secret_file": "/etc/quorate-secret/secret",
      "nodes": [
        {
          "addr": "quorate-0.quorate-nodes.quorate:9001",
          "id": "quorate-0"
        },
        {
          "addr": "quorate-1.quorate-nodes.quorate:9001",
          "id": "quorate-1"
        },
        {
          "addr": "quorate-2.quorate-nodes.quorate:9001",
          "id": "quorate-2"
        }
      ],
      "redis_addr": ":6379",
      "shutdown_delay_s": 5
    }
---
# The Service for clients. It routes only to ready nodes.
apiVersion: v1
kind: Service
metadata:
  name: "quorate"
  namespace: "quorate"
  labels:
    app.kubernetes.io/component: node
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/name: quorate
    app.kubernetes.io/version: 0.1.6
spec:
  selector: {"app.kubernetes.io/name":"quorate"}
  ports:
    - {name: http, port: 9001, targetPort: http}
    - {name: redis, port: 6379, targetPort: redis}
---
# A headless Service that gives each pod a DNS name. Nodes must be able to find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: "quorate-nodes"
  namespace: "quorate"
  labels:
    app.kubernetes.io/component: discovery
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/name: quorate
    app.kubernetes.io/version: 0.1.6
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {"app.kubernetes.io/name":"quorate"}
  ports: [{name: http, port: 9001, targetPort: http}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: "quorate"
  namespace: "quorate"
  labels:
    app.kubernetes.io/component: node
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/name: quorate
    app.kubernetes.io/version: 0.1.6
spec:
  replicas: 3
  serviceName: quorate-nodes
  # A node is not ready without its peers, so with OrderedReady the first pod would wait forever.
  podManagementPolicy: Parallel
  # kubernetes-rollout replaces the pods. The null lets `kubectl apply` switch an existing StatefulSet to this strategy.
  updateStrategy: {type: OnDelete, rollingUpdate: null}
  # The pause after a pod is ready. DNS caches can return its old address for 30 s.
  minReadySeconds: 35
  selector: {"matchLabels":{"app.kubernetes.io/name":"quorate"}}
  template:
    metadata:
      labels:
        app.kubernetes.io/component: node
        app.kubernetes.io/instance: quorate
        app.kubernetes.io/name: quorate
        app.kubernetes.io/version: 0.1.6
      annotations:
        checksum/config: 3466b25d8992a981b172312933657382f1ef82450b78f9af72e534c572557134
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: tmp
    spec:
      automountServiceAccountToken: false
      # Service links set variables such as QUORATE_NODES_PORT, which could clash with quorate's own variables.
      enableServiceLinks: false
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - labelSelector:
              matchLabels:
                app.kubernetes.io/name: quorate
            topologyKey: kubernetes.io/hostname
      # Allows time for any preStop hook, and to drain the node (`shutdown_delay_s`), finish open requests and write a snapshot.
      terminationGracePeriodSeconds: 90
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {"matchLabels":{"app.kubernetes.io/name":"quorate"}}
      containers:
        - name: quorate
          image: "quorate:0.1.6"
          imagePullPolicy: IfNotPresent
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: 500m
              memory: 512Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          # Nodes that are listed in the ConfigMap ignore --join-as. `--new-cluster` is unsafe to leave in a manifest.
          args: [serve, --id=$(POD_NAME), "--join-as=$(POD_NAME).quorate-nodes.quorate:9001", --data-dir=/data/node]
          env:
            # Commands run with `kubectl exec` use this too.
            - {name: QUORATE_CONFIG, value: /etc/quorate/nodes.json}
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
          ports:
            - {name: http, containerPort: 9001}
            - {name: redis, containerPort: 6379}
          # The node accepts requests only after it has read its log, which can take a long time if the log is large.
          startupProbe:
            httpGet: {path: /health, port: http, scheme: HTTP}
            periodSeconds: 2
            failureThreshold: 900
          livenessProbe:
            httpGet: {path: /health, port: http, scheme: HTTP}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # A node is not ready while it rebuilds after a disk loss, or while its peers still dial its old address. It must
          # not be restarted then, so only this probe uses /ready.
          readinessProbe:
            httpGet: {path: /ready, port: http, scheme: HTTP}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /etc/quorate, readOnly: true}
            - {name: secret, mountPath: /etc/quorate-secret, readOnly: true}
      volumes:
        - name: tmp
          emptyDir: {}
        - name: config
          configMap: {name: "quorate"}
        - name: secret
          secret: {secretName: "quorate", defaultMode: 0440}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 20Gi}}
