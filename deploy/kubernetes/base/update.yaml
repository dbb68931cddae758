# Creates the topics and publishes the platform file. Jobs are immutable, so delete this
# one before you apply a new file. It deletes itself 10 minutes after it finishes.
apiVersion: batch/v1
kind: Job
metadata:
  name: rpg-update
  labels:
    app.kubernetes.io/component: update
spec:
  backoffLimit: 6
  activeDeadlineSeconds: 600
  ttlSecondsAfterFinished: 600
  template:
    metadata:
      labels:
        app.kubernetes.io/component: update
    spec:
      restartPolicy: OnFailure
      serviceAccountName: rpg
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: update
          image: rocketcycle/rpg
          args: [platform, update, --file, /etc/rpg/platform.yaml]
          envFrom:
            - secretRef:
                name: rpg-servers
          resources:
            requests:
              cpu: 100m
              memory: 64Mi
            limits:
              cpu: 500m
              memory: 256Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: platform
              mountPath: /etc/rpg
              readOnly: true
            - name: tmp
              mountPath: /tmp
      volumes:
        - name: platform
          configMap:
            name: rpg-platform
        - name: tmp
          emptyDir:
            medium: Memory
            sizeLimit: 16Mi
---
# Creates or migrates the tables.
apiVersion: batch/v1
kind: Job
metadata:
  name: rpg-migrate
  labels:
    app.kubernetes.io/component: migrate
spec:
  backoffLimit: 6
  activeDeadlineSeconds: 600
  ttlSecondsAfterFinished: 600
  template:
    metadata:
      labels:
        app.kubernetes.io/component: migrate
    spec:
      restartPolicy: OnFailure
      serviceAccountName: rpg
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: migrate
          image: rocketcycle/rpg
          args: [db, migrate, --file, /etc/rpg/platform.yaml]
          envFrom:
            - secretRef:
                name: rpg-servers
          resources:
            requests:
              cpu: 100m
              memory: 64Mi
            limits:
              cpu: 500m
              memory: 256Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: platform
              mountPath: /etc/rpg
              readOnly: true
            - name: tmp
              mountPath: /tmp
      volumes:
        - name: platform
          configMap:
            name: rpg-platform
        - name: tmp
          emptyDir:
            medium: Memory
            sizeLimit: 16Mi
