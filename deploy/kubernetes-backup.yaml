# Backs up the cluster of kubernetes.yaml every night, and keeps seven backups on a volume of their own.
#
#   kubectl apply -f deploy/kubernetes-backup.yaml
#
# Set the image and the size of the volume first. Add `"max_backup_age_s": 93600` to nodes.json to be warned of a missed backup.
# The job uses the cluster secret. If clients need tokens, replace that with QUORATE_OPERATOR_TOKEN, set to a token that is
# listed in both `operator_tokens` and `client_tokens`.

apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: quorate-backups, namespace: quorate}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 100Gi}}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: quorate-backup, namespace: quorate}
spec:
  schedule: "17 0 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: 72000
      template:
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            fsGroup: 65532
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: backup
              image: quorate:0.1.2
              args: [backup, --all, --keep=7, "--node=quorate.quorate:9001", /backups]
              env:
                - name: QUORATE_CLUSTER_SECRET
                  valueFrom: {secretKeyRef: {name: quorate, key: secret}}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              volumeMounts: [{name: backups, mountPath: /backups}]
          volumes:
            - name: backups
              persistentVolumeClaim: {claimName: quorate-backups}
