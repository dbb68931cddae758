apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization

# ../kubernetes/base uses nginx.conf as it is, and adds an edges.conf of its own.
configMapGenerator:
  - name: rpg-proxy
    files: [nginx.conf]
