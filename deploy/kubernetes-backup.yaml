# Backs up the cluster of kubernetes.yaml every night, and keeps seven backups on a volume of their own.
#
#   kubectl apply -f deploy/kubernetes-backup.yaml
#
# Set the image and the size of the volume first. Add `"max_backup_age_s": 93600` to nodes.json to be warned of a missed backup.
# The job uses the cluster secret. If clients need tokens, replace that with QUORATE_OPERATOR_TOKEN, set to a token that is
# listed in both `operator_tokens` and `client_tokens`.
#
# `just manifests` generates the rest of this file from the chart in helm/.
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: "quorate-backups"
  namespace: "quorate"
  labels:
    app.kubernetes.io/component: backup
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/name: quorate
    app.kubernetes.io/version: 0.1.6
  annotations: {helm.sh/resource-policy: keep, argocd.argoproj.io/sync-options: "Prune=false,Delete=false"}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 100Gi}}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: "quorate-backup"
  namespace: "quorate"
  labels:
    app.kubernetes.io/component: backup
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/name: quorate
    app.kubernetes.io/version: 0.1.6
spec:
  schedule: "17 0 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: 72000
      template:
        metadata:
          labels:
            app.kubernetes.io/component: backup
            app.kubernetes.io/instance: quorate
            app.kubernetes.io/name: quorate-backup
            app.kubernetes.io/version: 0.1.6
            quorate-claim: quorate-backups
          annotations:
            cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: tmp
        spec:
          restartPolicy: Never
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
          containers:
            - name: backup
              image: "quorate:0.1.6"
              imagePullPolicy: IfNotPresent
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              args:
                - "backup"
                - "--all"
                - "--keep=7"
                - "/backups"
              env:
                - {name: QUORATE_NODE, value: "quorate.quorate:9001"}
                - name: QUORATE_CLUSTER_SECRET
                  valueFrom: {secretKeyRef: {name: "quorate", key: secret}}
              volumeMounts:
                - {name: backups, mountPath: /backups}
                - {name: tmp, mountPath: /tmp}
          volumes:
            - name: backups
              persistentVolumeClaim: {claimName: "quorate-backups"}
            - name: tmp
              emptyDir: {}
