# nginx, with ../../nginx/nginx.conf. It terminates TLS with the Secret rpg-tls, and shields the edges from floods.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: rpg-proxy
  labels:
    app.kubernetes.io/component: proxy
spec:
  replicas: 2
  revisionHistoryLimit: 5
  selector:
    matchLabels:
      app.kubernetes.io/component: proxy
  template:
    metadata:
      labels:
        app.kubernetes.io/component: proxy
    spec:
      serviceAccountName: rpg
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
        sysctls:
          - name: net.ipv4.ip_unprivileged_port_start
            value: "443"
      containers:
        - name: nginx
          image: nginx:stable-alpine
          command: [nginx, -e, stderr, -c, /etc/rpg-proxy/nginx.conf, -g, "daemon off; pid /var/cache/nginx/pid;"]
          ports:
            - name: https
              containerPort: 443
            - name: grpcs
              containerPort: 8443
          # nginx stops listening at once, but the Service routes to it for a moment longer.
          lifecycle:
            preStop:
              sleep:
                seconds: 5
          readinessProbe:
            tcpSocket:
              port: https
            periodSeconds: 5
          livenessProbe:
            tcpSocket:
              port: https
            periodSeconds: 10
            failureThreshold: 6
          resources:
            requests:
              cpu: 250m
              memory: 256Mi
            # nginx starts a worker of about 20 MiB for each core of the node.
            limits:
              cpu: "2"
              memory: 2Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: configuration
              mountPath: /etc/rpg-proxy
              readOnly: true
            - name: cache
              mountPath: /var/cache/nginx
      volumes:
        - name: configuration
          projected:
            sources:
              - configMap:
                  name: rpg-proxy
              - secret:
                  name: rpg-tls
        # For request bodies. When a volume in memory is full, writes fail; one on disk would get the Pod evicted.
        - name: cache
          emptyDir:
            medium: Memory
            sizeLimit: 512Mi
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: rpg-proxy
  labels:
    app.kubernetes.io/component: proxy
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/component: proxy
---
# Publish this Service with type: LoadBalancer and
# externalTrafficPolicy: Local. Without the latter, all clients have the addresses of the nodes.
apiVersion: v1
kind: Service
metadata:
  name: rpg-proxy
  labels:
    app.kubernetes.io/component: proxy
spec:
  selector:
    app.kubernetes.io/component: proxy
  ports:
    - name: https
      port: 443
      targetPort: https
    - name: grpcs
      port: 8443
      targetPort: grpcs
