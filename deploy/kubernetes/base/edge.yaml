# Edges serve HTTP, WebSocket and gRPC without TLS. Clients reach them through proxy.yaml.
# They refuse to start until platform.yaml has edge.auth.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: rpg-edge
  labels:
    app.kubernetes.io/component: edge
spec:
  replicas: 3
  revisionHistoryLimit: 5
  minReadySeconds: 5
  strategy:
    rollingUpdate:
      # Each process that joins or leaves causes a rebalance.
      maxSurge: 1
      maxUnavailable: 0
  selector:
    matchLabels:
      app.kubernetes.io/component: edge
  template:
    metadata:
      labels:
        app.kubernetes.io/component: edge
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "11372"
    spec:
      serviceAccountName: rpg
      automountServiceAccountToken: false
      enableServiceLinks: false
      # After SIGTERM, an edge accepts requests for 5 s more, while the Service stops routing to it.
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
              app.kubernetes.io/component: edge
      containers:
        - name: edge
          image: rocketcycle/rpg
          args: [run, --role, edge, --file, /etc/rpg/platform.yaml, --allow-plaintext, --metrics-listen, "0.0.0.0:11372", --store-dir, /var/lib/rpg]
          envFrom:
            - secretRef:
                name: rpg-servers
          env:
            - name: GOMEMLIMIT
              value: 384MiB
          ports:
            - name: http
              containerPort: 11370
            - name: grpc
              containerPort: 11371
            - name: metrics
              containerPort: 11372
          # Allow time for startup, which for a processor includes restoring partitions.
          startupProbe:
            httpGet:
              path: /readyz
              port: http
            periodSeconds: 2
            failureThreshold: 90
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
            periodSeconds: 5
            timeoutSeconds: 3
          # Check only that the process responds. A restart does not help when a broker
          # or database is unavailable.
          livenessProbe:
            httpGet:
              path: /healthz
              port: http
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          resources:
            requests:
              cpu: 500m
              memory: 256Mi
            limits:
              cpu: "2"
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
            - name: store
              mountPath: /var/lib/rpg
      volumes:
        - name: platform
          configMap:
            name: rpg-platform
        - name: tmp
          emptyDir:
            medium: Memory
            sizeLimit: 16Mi
        # The edge's store outlasts a restart of the container, but not the Pod.
        - name: store
          emptyDir:
            sizeLimit: 512Mi
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: rpg-edge
  labels:
    app.kubernetes.io/component: edge
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/component: edge
---
apiVersion: v1
kind: Service
metadata:
  name: rpg-edge
  labels:
    app.kubernetes.io/component: edge
spec:
  selector:
    app.kubernetes.io/component: edge
  ports:
    - name: http
      port: 11370
      targetPort: http
    - name: grpc
      port: 11371
      targetPort: grpc
      appProtocol: kubernetes.io/h2c
