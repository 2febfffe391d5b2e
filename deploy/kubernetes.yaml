# Three nodes in Kubernetes, in the namespace `quorate`:
#
#   kubectl create namespace quorate
#   kubectl -n quorate create secret generic quorate --from-literal=secret=$(openssl rand -hex 32)
#   kubectl apply -f kubernetes.yaml
#   kubectl -n quorate rollout status statefulset/quorate
#
# Programs reach the cluster at http://quorate.quorate:9001, from every namespace.
#
# Before: put your image's name in place of `quorate:0.1.0`, and choose size and class of the volumes. They cannot be
# changed here later. Only local or network block storage keeps what a node has synced; see docs/deploy.md, "Disks".
#
# One more node, which is not ready until it is added. The list in the ConfigMap stays as it is:
#
#   kubectl -n quorate scale statefulset/quorate --replicas 4
#   kubectl -n quorate exec quorate-0 -- /quorate layout                    # until it says "ready to join"
#   kubectl -n quorate exec quorate-0 -- /quorate layout change --add quorate-3 --yes
#   kubectl -n quorate exec quorate-0 -- /quorate layout wait
#
# One fewer, always the last, and never one of the first three. It can join again only with an empty volume:
#
#   kubectl -n quorate exec quorate-0 -- /quorate layout change --remove quorate-3 --yes
#   kubectl -n quorate exec quorate-3 -- /quorate layout --node 127.0.0.1:9001   # until it says "may be stopped"
#   kubectl -n quorate scale statefulset/quorate --replicas 3
#   kubectl -n quorate delete pvc data-quorate-3
#
# Keep `replicas` below equal to the number of nodes, since `kubectl apply` sets it again.
#
# `--new-cluster` is left out, since options stay here: a new cluster serves once all three nodes run.
#
# Checked by `scripts/check-deploy`, with `kubernetes-validate --strict`; the nodes of the ConfigMap are compared with the
# pods. It was not run in a cluster.

apiVersion: v1
kind: ConfigMap
metadata: {name: quorate, namespace: quorate}
data:
  nodes.json: |
    {
      "nodes": [
        {"id": "quorate-0", "addr": "quorate-0.quorate-nodes.quorate:9001"},
        {"id": "quorate-1", "addr": "quorate-1.quorate-nodes.quorate:9001"},
        {"id": "quorate-2", "addr": "quorate-2.quorate-nodes.quorate:9001"}
      ],
      "cluster_secret_file": "/etc/quorate-secret/secret",
      "allowed_hosts": ["quorate", "quorate.quorate", "quorate.quorate.svc", "quorate.quorate.svc.cluster.local"],
      "shutdown_delay_s": 5
    }
---
# For clients: the nodes that are ready.
apiVersion: v1
kind: Service
metadata: {name: quorate, namespace: quorate, labels: {app.kubernetes.io/name: quorate}}
spec:
  selector: {app.kubernetes.io/name: quorate}
  ports: [{name: http, port: 9001, targetPort: http}]
---
# For the nodes: a name for each. They must find each other before any of them is ready.
apiVersion: v1
kind: Service
metadata: {name: quorate-nodes, namespace: quorate, labels: {app.kubernetes.io/name: quorate}}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: quorate}
  ports: [{name: http, port: 9001, targetPort: http}]
---
# Drains and upgrades of machines take one node at a time: two of three are a quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: quorate, namespace: quorate}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app.kubernetes.io/name: quorate}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: quorate, namespace: quorate, labels: {app.kubernetes.io/name: quorate}}
spec:
  replicas: 3
  serviceName: quorate-nodes
  # The nodes of a new cluster wait for each other, so none may wait for the last one to be ready before it starts.
  podManagementPolicy: Parallel
  # The others may take 2 s to connect to a node that is back. Only then may the next one stop.
  minReadySeconds: 5
  selector: {matchLabels: {app.kubernetes.io/name: quorate}}
  template:
    metadata: {labels: {app.kubernetes.io/name: quorate}}
    spec:
      automountServiceAccountToken: false
      # Kubernetes would set variables like QUORATE_NODES_PORT, and quorate reads options from such names.
      enableServiceLinks: false
      # The Service forgets the node (`shutdown_delay_s`), open requests end, and a snapshot is written.
      terminationGracePeriodSeconds: 90
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: {matchLabels: {app.kubernetes.io/name: quorate}}
      containers:
        - name: quorate
          image: quorate:0.1.0
          # The nodes of the ConfigMap ignore --join-as.
          args: [serve, --id=$(POD_NAME), "--join-as=$(POD_NAME).quorate-nodes.quorate:9001", --data-dir=/data/node]
          env:
            # Also for the commands of `kubectl exec`.
            - {name: QUORATE_CONFIG, value: /etc/quorate/nodes.json}
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
          ports: [{name: http, containerPort: 9001}]
          # The process takes requests once its log is read, which takes long for a large one.
          startupProbe:
            httpGet: {path: /health, port: http}
            periodSeconds: 2
            failureThreshold: 900
          livenessProbe:
            httpGet: {path: /health, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # A node that is being filled after it lost its disk is not ready, and must go on.
          readinessProbe:
            httpGet: {path: /ready, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          resources:
            requests: {cpu: 500m, memory: 512Mi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: config, mountPath: /etc/quorate, readOnly: true}
            - {name: secret, mountPath: /etc/quorate-secret, readOnly: true}
      volumes:
        - name: config
          configMap: {name: quorate}
        - name: secret
          secret: {secretName: quorate, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 20Gi}}
