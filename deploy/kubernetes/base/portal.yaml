# The portal and its admin API have no TLS here, so they listen only on the
# pod's loopback. Reach them with "kubectl port-forward deployment/rpg-portal 11380 11381".
apiVersion: apps/v1
kind: Deployment
metadata:
  name: rpg-portal
  labels:
    app.kubernetes.io/component: portal
spec:
  replicas: 1
  revisionHistoryLimit: 5
  minReadySeconds: 5
  selector:
    matchLabels:
      app.kubernetes.io/component: portal
  template:
    metadata:
      labels:
        app.kubernetes.io/component: portal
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
              app.kubernetes.io/component: portal
      containers:
        - name: portal
          image: rocketcycle/rpg
          args: [run, --role, portal, --allow-unauthenticated=false, --file, /etc/rpg/platform.yaml, --portal, "127.0.0.1:11380", --portal-grpc, "127.0.0.1:11381", --metrics-listen, "0.0.0.0:11372"]
          envFrom:
            - secretRef:
                name: rpg-servers
          env:
            - name: GOMEMLIMIT
              value: 384MiB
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
              cpu: 50m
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
  name: rpg-portal
  labels:
    app.kubernetes.io/component: portal
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/component: portal
