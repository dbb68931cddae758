# A daily backup, in a directory that is named after its Pod. Copy the backups out of the
# cluster; see docs/guide/recovery.md.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: rpg-backups
  labels:
    app.kubernetes.io/component: backup
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 10Gi
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: rpg-backup
  labels:
    app.kubernetes.io/component: backup
spec:
  # A backup can catch up with the log only while it is younger than retention.storage (7d).
  schedule: "0 3 * * *"
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 6
      # A backup that hangs must not block the next one.
      activeDeadlineSeconds: 43200
      template:
        metadata:
          labels:
            app.kubernetes.io/component: backup
        spec:
          # Each attempt needs a new directory, and therefore a new Pod.
          restartPolicy: Never
          serviceAccountName: rpg
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001
            runAsGroup: 10001
            fsGroup: 10001
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile:
              type: RuntimeDefault
          initContainers:
            - name: backup
              image: rocketcycle/rpg
              args: [db, backup, /backups/$(POD_NAME), --file, /etc/rpg/platform.yaml]
              envFrom:
                - secretRef:
                    name: rpg-servers
              env:
                - name: POD_NAME
                  valueFrom:
                    fieldRef:
                      fieldPath: metadata.name
              resources:
                requests:
                  cpu: 100m
                  memory: 128Mi
                limits:
                  cpu: "1"
                  memory: 512Mi
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities:
                  drop: [ALL]
              volumeMounts:
                - name: platform
                  mountPath: /etc/rpg
                  readOnly: true
                - name: backups
                  mountPath: /backups
                - name: tmp
                  mountPath: /tmp
          containers:
            # This container starts only after a successful backup, so it never deletes the last one.
            - name: expire
              image: rocketcycle/rpg
              command: [find, /backups, -mindepth, "1", -maxdepth, "1", -name, "rpg-backup-*", -mtime, "+6", -exec, rm, -r, "{}", +]
              resources:
                requests:
                  cpu: 10m
                  memory: 16Mi
                limits:
                  cpu: 500m
                  memory: 64Mi
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities:
                  drop: [ALL]
              volumeMounts:
                - name: backups
                  mountPath: /backups
          volumes:
            - name: platform
              configMap:
                name: rpg-platform
            - name: backups
              persistentVolumeClaim:
                claimName: rpg-backups
            - name: tmp
              emptyDir:
                medium: Memory
                sizeLimit: 16Mi
