apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization

# An overlay sets the namespace, the image and the secret rpg-servers with
# RKCY_KAFKA_BOOTSTRAP and RKCY_POSTGRES_DSN. The secret rpg-peers comes from ../../peer-keys.sh,
# rpg-tls has the certificate of the proxy, and the optional rpg-keys the file of API keys.
resources:
  - account.yaml
  - update.yaml
  - process.yaml
  - storage.yaml
  - edge.yaml
  - proxy.yaml
  - ../../nginx
  - admin.yaml
  - portal.yaml
  - backup.yaml
  - network.yaml

patches:
  - path: peers.yaml
    target:
      kind: Deployment
      labelSelector: app.kubernetes.io/component!=proxy
  - path: keys.yaml
    target:
      kind: Deployment
      labelSelector: app.kubernetes.io/component!=proxy

# The name includes a hash of the contents, so pods are replaced when the file changes.
configMapGenerator:
  - name: rpg-platform
    files: [platform.yaml]
  - name: rpg-proxy
    behavior: merge
    files: [edges.conf]

labels:
  - pairs:
      app.kubernetes.io/name: rpg
    includeSelectors: true
    includeTemplates: true
