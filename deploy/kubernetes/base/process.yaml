# Processors. Replicas beyond active_processors in platform.yaml are standbys.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: rpg-process
  labels:
    app.kubernetes.io/component: process
spec:
  replicas: 3
  revisionHistoryLimit: 5
  minReadySeconds: 5
  strategy:
    rollingUpdate:
      # Keep a standby ready for the moment when the active processor is replaced.
      maxSurge: 1
      maxUnavailable: 0
  selector:
    matchLabels:
      app.kubernetes.io/component: process
  template:
    metadata:
      labels:
        app.kubernetes.io/component: process
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "11372"
    spec:
      serviceAccountName: rpg
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/component: process
      containers:
        - name: process
          image: rocketcycle/rpg
          args: [run, --role, process, --file, /etc/rpg/platform.yaml, --metrics-listen, "0.0.0.0:11372"]
          envFrom:
            - secretRef:
                name: rpg-servers
          env:
            - name: GOMEMLIMIT
              value: 768MiB
          ports:
            - name: metrics
              containerPort: 11372
          # Allow time for startup, which for a processor includes restoring partitions.
          startupProbe:
            httpGet:
              path: /readyz
              port: metrics
            periodSeconds: 2
            failureThreshold: 90
          readinessProbe:
            httpGet:
              path: /readyz
              port: metrics
            periodSeconds: 5
            timeoutSeconds: 3
          # Check only that the process responds. A restart does not help when a broker
          # or database is unavailable.
          livenessProbe:
            httpGet:
              path: /healthz
              port: metrics
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          resources:
            requests:
              cpu: 500m
              memory: 768Mi
            limits:
              cpu: "2"
              memory: 1Gi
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
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: rpg-process
  labels:
    app.kubernetes.io/component: process
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/component: process
