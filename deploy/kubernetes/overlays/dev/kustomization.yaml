apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization

# One replica of each role, plus unreplicated Kafka and PostgreSQL servers. First build
# the images and load them into the cluster: docker/images/build.sh, kind load …
namespace: rpg-dev

resources:
  - ../../base
  - namespace.yaml
  - servers.yaml

images:
  - name: rocketcycle/rpg
    newTag: dev
  - name: rocketcycle/kafka
    newTag: dev

configMapGenerator:
  - name: rpg-platform
    behavior: replace
    files: [platform.yaml]

secretGenerator:
  - name: rpg-servers
    literals:
      - RKCY_KAFKA_BOOTSTRAP=kafka:19092
      - RKCY_POSTGRES_DSN=postgres://rpg:rpg@postgres:5432/rpg?sslmode=disable

replicas:
  - name: rpg-process
    count: 1
  - name: rpg-storage
    count: 1
  - name: rpg-edge
    count: 1
  - name: rpg-admin
    count: 1
  # A port-forward reaches the edge directly, so no certificate is needed.
  - name: rpg-proxy
    count: 0

patches:
  # Only a port-forward reaches these, because there is no proxy. Never copy this into another overlay.
  - target:
      kind: Deployment
      name: rpg-(edge|portal)
    patch: |
      - {op: add, path: /spec/template/spec/containers/0/args/-, value: --allow-unauthenticated}
  # Fit on a small machine.
  - target:
      kind: Deployment
    patch: |
      - op: replace
        path: /spec/template/spec/containers/0/resources/requests
        value: {cpu: 50m, memory: 64Mi}
