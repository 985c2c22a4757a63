# Backs up the registry each hour to a claim of its own, with either muster.yaml. It needs the Secret
# backup-profile; see docs/operate-kubernetes.md#back-up-on-a-schedule.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: muster-backups
  namespace: muster
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 10Gi}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: muster-backup
  namespace: muster
  labels: {app.kubernetes.io/name: muster-backup}
spec:
  schedule: "17 * * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      # A job that hangs would hold up all later ones.
      activeDeadlineSeconds: 1800
      template:
        metadata:
          labels: {app.kubernetes.io/name: muster-backup}
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            fsGroup: 65532
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: {type: RuntimeDefault}
          initContainers:
            - name: backup
              image: muster
              args: [registry, backup, /backups/new, --profile=/etc/muster/profile/backup.profile]
              resources:
                requests: {cpu: 100m, memory: 128Mi}
                limits: {memory: 1Gi}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: backups, mountPath: /backups}
                - {name: profile, mountPath: /etc/muster/profile, readOnly: true}
          containers:
            # It runs only after a complete backup, so failures never cost an old one.
            - name: keep
              image: shell
              workingDir: /backups
              command:
                - sh
                - -ec
                - |
                  mv new "$(date -u +%Y%m%dT%H%M%SZ).backup"
                  ls -r 2*Z.backup | tail -n +49 | xargs rm -f
                  rm -f new.part-*
                  sync
              resources:
                requests: {cpu: 10m, memory: 16Mi}
                limits: {memory: 256Mi}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: backups, mountPath: /backups}
          volumes:
            - name: backups
              persistentVolumeClaim: {claimName: muster-backups}
            - name: profile
              secret: {secretName: backup-profile, defaultMode: 0440}
