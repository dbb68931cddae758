# The check's only changes to the compose file.
x-cgroup: &cgroup
  cgroup_parent: ${CGROUP}

x-postgres: &postgres
  <<: *cgroup
  image: localhost/stand-in/postgres

x-disabled: &disabled
  profiles: [no-stand-in]

services:
  kafka: *cgroup
  postgres: *postgres
  postgres-secondary: *postgres
  rpg: *cgroup
  rpg-peers: *postgres
  rpg-update: *cgroup
  rpg-migrate: *cgroup
  rpg-process: *cgroup
  rpg-admin: *cgroup
  rpg-storage: *cgroup
  rpg-edge: *cgroup
  rpg-portal: *cgroup
  prometheus:
    <<: *cgroup
    image: localhost/stand-in/prometheus
    # Podman 4.3 does not know host-gateway.
    extra_hosts: !reset []
  otel-collector: *disabled
  jaeger: *disabled
  grafana: *disabled
