# Apache Kafka and two PostgreSQL servers for development, at the rpg example's
# default addresses:
#
#   docker compose -f docker/compose/kafka_pg/compose.yaml up --detach --wait
#   rpg run --update
#
# or with the rpg in a container, writing to both databases:
#
#   docker compose -f docker/compose/kafka_pg/compose.yaml --profile rpg up --detach --wait
#
# or with each role in a separate container: --profile roles instead of rpg.
#
# Grafana is at http://127.0.0.1:3000, Prometheus at :9090, Jaeger at :16686, and
# with either profile the portal at :11373, with its admin API also at :11374 (gRPC).
# The collector receives traces at :4317.
# To monitor an rpg on the host, run it with
# --metrics-listen 0.0.0.0:11372 --otlp-endpoint 127.0.0.1:4317.
#
# This stack is for development only: its passwords are public, and the rpg authenticates
# nobody. Every port is therefore bound to loopback.
name: rkcy-kafka-pg

x-postgres: &postgres
  image: &postgres-image postgres:17.6-bookworm
  # These are the defaults. Like the Kafka image, the servers must survive a power loss.
  command: [postgres, -c, fsync=on, -c, synchronous_commit=on, -c, full_page_writes=on]
  environment:
    POSTGRES_USER: rpg
    POSTGRES_PASSWORD: rpg
    POSTGRES_DB: rpg
  healthcheck:
    # Check over TCP, because the Unix socket already responds during initialization.
    test: ["CMD", "pg_isready", "--host=127.0.0.1", "--username=rpg", "--dbname=rpg"]
    interval: 3s
    timeout: 3s
    start_period: 30s
    retries: 10
  shm_size: 128m
  stop_signal: SIGINT
  stop_grace_period: 30s
  restart: unless-stopped

x-rpg: &rpg
  image: rocketcycle/rpg:${RKCY_VERSION:-dev}
  # Our images are built locally. An image of the same name in a registry is not ours.
  pull_policy: never
  volumes:
    - ./platform.yaml:/etc/rpg/platform.yaml:ro
    - backups:/backups
    - peers:/etc/rpg-peers:ro
  init: true
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  stop_grace_period: 30s

x-role: &role
  <<: *rpg
  profiles: [roles]
  # Connects the processes by gossip and the tunnel. A container learns its address only when it starts.
  entrypoint:
    - sh
    - -c
    - |
      keys=/etc/rpg-peers/keys
      if [ "$$1" = run ]; then
        set -- "$$@" --gossip-listen "$$(hostname -I | cut -d ' ' -f 1):0" --gossip-key-file $$keys/gossip.keys \
          --tunnel-cert $$keys/tls.crt --tunnel-key $$keys/tls.key --tunnel-ca $$keys/ca.crt
      fi
      exec rpg "$$@"
    - sh
  depends_on:
    rpg-peers:
      condition: service_completed_successfully
    rpg-update:
      condition: service_completed_successfully
    rpg-migrate:
      condition: service_completed_successfully
  healthcheck:
    test: ["CMD", "healthy", "127.0.0.1", "11372"]
    interval: 5s
    timeout: 3s
    start_period: 60s
    retries: 6
  restart: unless-stopped

services:
  kafka:
    image: rocketcycle/kafka:${RKCY_VERSION:-dev}
    pull_policy: never
    build:
      context: ../../..
      dockerfile: docker/images/kafka/Dockerfile
    hostname: kafka
    environment:
      # HOST is for programs on this machine, INTERNAL for containers.
      KAFKA_LISTENERS: HOST://:9092,INTERNAL://:19092,CONTROLLER://localhost:9093
      KAFKA_ADVERTISED_LISTENERS: HOST://127.0.0.1:9092,INTERNAL://kafka:19092
      KAFKA_INTER_BROKER_LISTENER_NAME: INTERNAL
    ports:
      - 127.0.0.1:9092:9092
    volumes:
      - kafka:/var/lib/kafka/data
    stop_grace_period: 60s
    restart: unless-stopped

  # The primary storage target: cache misses are read from here.
  postgres:
    <<: *postgres
    ports:
      - 127.0.0.1:5432:5432
    volumes:
      - postgres:/var/lib/postgresql/data

  # A secondary target is an independent server that receives every change from the
  # log. It is not a PostgreSQL replica.
  postgres-secondary:
    <<: *postgres
    ports:
      - 127.0.0.1:5433:5432
    volumes:
      - postgres-secondary:/var/lib/postgresql/data

  rpg:
    <<: *rpg
    # Only one service per profile builds the shared image, because concurrent builds
    # would conflict over its name.
    build: &build
      context: ../../..
      dockerfile: docker/images/rpg/Dockerfile
    profiles: [rpg]
    command: [run, --update, --file, /etc/rpg/platform.yaml, --set, "edge.http=0.0.0.0:11370", --set, "edge.grpc=0.0.0.0:11371",
              --allow-plaintext, --allow-unauthenticated, --metrics-listen, "0.0.0.0:11372", --otlp-endpoint, "otel-collector:4317",
              --portal, "0.0.0.0:11373", --portal-grpc, "0.0.0.0:11374", --trace-url, "http://127.0.0.1:16686/trace/{trace_id}"]
    depends_on: &servers
      kafka:
        condition: service_healthy
      postgres:
        condition: service_healthy
      postgres-secondary:
        condition: service_healthy
    ports:
      - 127.0.0.1:11370:11370
      - 127.0.0.1:11371:11371
      - 127.0.0.1:11373:11373
      - 127.0.0.1:11374:11374
    restart: unless-stopped

  rpg-update:
    <<: *rpg
    build: *build
    profiles: [roles]
    command: [platform, update, --file, /etc/rpg/platform.yaml]
    depends_on: *servers
    healthcheck:
      disable: true

  rpg-migrate:
    <<: *rpg
    profiles: [roles]
    command: [db, migrate, --file, /etc/rpg/platform.yaml]
    depends_on: *servers
    healthcheck:
      disable: true

  # Creates the keys of gossip and the tunnel, once. Unlike ours, this image has OpenSSL.
  rpg-peers:
    image: *postgres-image
    profiles: [roles]
    entrypoint:
      - sh
      - -ec
      - |
        cd /peers
        test ! -d keys || exit 0
        rm -rf new
        bash /peer-keys.sh rpg.dev new
        chown -R 10001:10001 new
        mv new keys
    volumes:
      - ../../../deploy/peer-keys.sh:/peer-keys.sh:ro
      - peers:/peers

  # One processor is active, and the other is a standby.
  rpg-process:
    <<: *role
    deploy:
      replicas: 2
    command: [run, --role, process, --file, /etc/rpg/platform.yaml, --metrics-listen, "0.0.0.0:11372", --otlp-endpoint, "otel-collector:4317"]

  rpg-admin:
    <<: *role
    command: [run, --role, admin, --file, /etc/rpg/platform.yaml, --metrics-listen, "0.0.0.0:11372"]

  rpg-storage:
    <<: *role
    command: [run, --role, storage, --file, /etc/rpg/platform.yaml, --metrics-listen, "0.0.0.0:11372", --otlp-endpoint, "otel-collector:4317"]

  rpg-edge:
    <<: *role
    command: [run, --role, edge, --file, /etc/rpg/platform.yaml, --set, "edge.http=0.0.0.0:11370", --set, "edge.grpc=0.0.0.0:11371",
              --allow-plaintext, --allow-unauthenticated, --metrics-listen, "0.0.0.0:11372", --otlp-endpoint, "otel-collector:4317"]
    healthcheck:
      test: ["CMD", "healthy", "127.0.0.1", "11370"]
    ports:
      - 127.0.0.1:11370:11370
      - 127.0.0.1:11371:11371

  rpg-portal:
    <<: *role
    command: [run, --role, portal, --file, /etc/rpg/platform.yaml, --portal, "0.0.0.0:11373", --portal-grpc, "0.0.0.0:11374",
              --allow-plaintext, --allow-unauthenticated, --trace-url, "http://127.0.0.1:16686/trace/{trace_id}"]
    healthcheck:
      test: ["CMD", "healthy", "127.0.0.1", "11373"]
    ports:
      - 127.0.0.1:11373:11373
      - 127.0.0.1:11374:11374

  otel-collector:
    image: otel/opentelemetry-collector:0.128.0
    command: [--config, /etc/otelcol/config.yaml]
    volumes:
      - ./observe/otel-collector.yaml:/etc/otelcol/config.yaml:ro
    ports:
      - 127.0.0.1:4317:4317
    depends_on: [jaeger]
    restart: unless-stopped

  jaeger:
    image: jaegertracing/jaeger:2.7.0
    ports:
      - 127.0.0.1:16686:16686
    restart: unless-stopped

  prometheus:
    image: prom/prometheus:v3.4.1
    command:
      - --config.file=/etc/prometheus/prometheus.yaml
      - --storage.tsdb.path=/prometheus
      - --enable-feature=exemplar-storage
    volumes:
      - ./observe/prometheus.yaml:/etc/prometheus/prometheus.yaml:ro
      - ./observe/alerts.yaml:/etc/prometheus/alerts.yaml:ro
      - prometheus:/prometheus
    ports:
      - 127.0.0.1:9090:9090
    extra_hosts: ["host.docker.internal:host-gateway"]
    healthcheck:
      test: ["CMD", "wget", "-q", "--spider", "http://127.0.0.1:9090/-/ready"]
      interval: 5s
      timeout: 3s
      retries: 10
    restart: unless-stopped

  grafana:
    image: grafana/grafana:12.0.2
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      # Links from exemplars to traces lead to Explore, which viewers may not open.
      GF_AUTH_ANONYMOUS_ORG_ROLE: Editor
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
    volumes:
      - ./observe/grafana/provisioning:/etc/grafana/provisioning:ro
      - ./observe/grafana/dashboards:/var/lib/grafana/dashboards:ro
      - grafana:/var/lib/grafana
    ports:
      - 127.0.0.1:3000:3000
    depends_on: [prometheus]
    restart: unless-stopped

volumes:
  backups:
  kafka:
  peers:
  postgres:
  postgres-secondary:
  prometheus:
  grafana:
