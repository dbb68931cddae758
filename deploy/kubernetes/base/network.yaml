# Deny all ingress except what is allowed here.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: rpg
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: rpg
  policyTypes: [Ingress]
  ingress:
    # Allow metrics scrapes from namespaces that are labeled as collectors.
    - from:
        - namespaceSelector:
            matchLabels:
              rocketcycle/metrics: "true"
      ports:
        - port: 11372
    # Allow gossip and the tunnel between the platform's own Pods.
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: rpg
      ports:
        - port: 11374
        - port: 11374
          protocol: UDP
        - port: 11375
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: rpg-edge
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/component: edge
  policyTypes: [Ingress]
  ingress:
    # An edge believes the X-Forwarded-For of any Pod, so add only backends that you trust.
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/component: proxy
      ports:
        - port: 11370
        - port: 11371
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: rpg-proxy
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/component: proxy
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: 443
        - port: 8443
