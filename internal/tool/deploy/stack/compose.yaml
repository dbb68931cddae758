# What runs on each server. stack.go sets the variables, and adds the other files to this one.
#
# The containers use the server's own network, so that Caddy sees the addresses of the clients. Only Caddy listens on a
# public address. The others listen on ADDRESS, which is 127.0.0.1 until there are several servers.
#
# Existing servers have their data in these volumes, so never rename one, or change the major version of PostgreSQL.
# A tag without a patch release follows the current one. Kafka and restic publish no such tags.
name: ${PROJECT}

x-service: &service
  network_mode: host
  restart: unless-stopped
  stop_grace_period: 30s
  security_opt: ["no-new-privileges:true"]
  logging:
    driver: json-file
    options: {max-size: 10m, max-file: "3"}

x-confined: &confined
  <<: *service
  init: true
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]

x-program: &program
  <<: *confined
  image: ${IMAGE}
  pull_policy: never

services:
  # All roles. The portal is at 127.0.0.1:11372 on the server, and asks for the key in admin.key.
  app:
    <<: *program
    command: >-
      run --allow-plaintext --gossip-listen ${ADDRESS}:7946 --gossip-key-file /secrets/gossip.keys
      --tunnel-cert /secrets/tunnel.pem --tunnel-key /secrets/tunnel.pem --tunnel-ca /secrets/tunnel.pem
      --portal-grpc ${PORTAL_GRPC}
    environment:
      # Commits then go to the broker on the same server.
      RKCY_ZONE: server-${SERVER_NUMBER}
    volumes: ["secrets:/secrets:ro"]
    # The program adapts to this limit. Keep it at three times processor.cache_bytes, or more.
    mem_limit: 900m
    healthcheck:
      test: [CMD, bash, -c, 'exec 3<>/dev/tcp/${ADDRESS}/11370 && printf "GET /readyz HTTP/1.0\r\n\r\n" >&3 && grep -q " 200 " <&3']
      interval: 10s
      start_period: 2m

  # Runs one command of the program: go tool rkcy compose run --rm cli status
  cli:
    <<: *program
    profiles: [on-demand]
    restart: "no"
    # A relative path such as backups/monday is then in a volume. In /tmp, the file would vanish with the container.
    working_dir: /
    volumes: ["secrets:/secrets", "backups:/backups"]

  backup:
    <<: *program
    working_dir: /
    volumes: ["secrets:/secrets:ro", "backups:/backups"]
    entrypoint: [sh, -c, "${BACKUP_SCRIPT}", backup]
    command: [repeat, "${BACKUP_SECONDS}"]
    healthcheck:
      test: [CMD-SHELL, "find ${SAFE_BACKUP} -mmin -1560 | grep -q ."]
      interval: 1m
      start_period: 1h

  bucket:
    <<: *confined
    profiles: [bucket]
    image: restic/restic:0.18.1
    user: "10001:10001"
    working_dir: /
    volumes: ["secrets:/secrets:ro", "backups:/backups"]
    environment:
      RESTIC_REPOSITORY: s3:${BUCKET}
      AWS_DEFAULT_REGION: ${BUCKET_REGION}
      GOMEMLIMIT: 192MiB
    entrypoint: [sh, -c, "${BUCKET_SCRIPT}", bucket]
    command: [repeat]

  kafka:
    <<: *service
    image: apache/kafka:4.4.0
    volumes: ["kafka:/var/lib/kafka/data"]
    environment:
      SETTINGS: |
        node.id=${SERVER_NUMBER}
        broker.rack=server-${SERVER_NUMBER}
        process.roles=broker,controller
        listeners=BROKER://${ADDRESS}:9092,CONTROLLER://${ADDRESS}:9093
        listener.security.protocol.map=BROKER:PLAINTEXT,CONTROLLER:PLAINTEXT
        inter.broker.listener.name=BROKER
        controller.listener.names=CONTROLLER
        # The quorum is dynamic, so that further servers can join it, and a new server can take the place of a lost one.
        controller.quorum.bootstrap.servers=${CONTROLLERS}
        controller.quorum.auto.join.enable=true
        log.dirs=/var/lib/kafka/data
        # Without this, a power loss would lose acknowledged transactions.
        log.flush.interval.messages=1
        auto.create.topics.enable=false
        offsets.topic.replication.factor=${REPLICAS}
        offsets.topic.num.partitions=4
        offsets.retention.minutes=525600
        transaction.state.log.replication.factor=${REPLICAS}
        transaction.state.log.min.isr=${MIN_IN_SYNC}
        transaction.state.log.num.partitions=4
        # These shorten the pauses after a restart, and after the loss of a server.
        group.initial.rebalance.delay.ms=0
        broker.session.timeout.ms=${BROKER_SESSION_MS}
        broker.heartbeat.interval.ms=500
        replica.fetch.backoff.ms=100
        # The default would take half of the heap.
        log.cleaner.dedupe.buffer.size=8388608
    entrypoint:
      - sh
      - -ec
      - |
        # The last value of a setting counts. EXTRA_SETTINGS is for the project's override.
        printf '%s\n' "$$SETTINGS" "$$TLS_SETTINGS" "$$EXTRA_SETTINGS" >/tmp/server.properties
        export CLASSPATH='/opt/kafka/libs/*'
        java="java -Xmx256m -XX:+UseSerialGC -XX:+ExitOnOutOfMemoryError -Dlog4j2.level=warn $$EXTRA_JAVA_OPTIONS"
        $$java kafka.tools.StorageTool format --config /tmp/server.properties --ignore-formatted \
          --cluster-id cm9ja2V0Y3ljbGUtMDAwMQ ${NEW_QUORUM}
        exec $$java kafka.Kafka /tmp/server.properties
    healthcheck:
      test: [CMD, bash, -c, "</dev/tcp/${ADDRESS}/9092"]
      interval: 10s
      start_period: 2m

  postgres:
    <<: *service
    profiles: [first-server]
    image: postgres:17-bookworm
    command: [postgres, -c, "listen_addresses=${ADDRESS}", -c, max_wal_size=512MB]
    environment:
      POSTGRES_USER: app
      POSTGRES_DB: app
      POSTGRES_PASSWORD_FILE: /secrets/postgres.password
      # By default, any user of the server could connect without a password.
      POSTGRES_INITDB_ARGS: --auth-host=scram-sha-256
    volumes: ["postgres:/var/lib/postgresql/data", "secrets:/secrets:ro"]
    shm_size: 128m
    stop_signal: SIGINT
    healthcheck:
      test: [CMD, pg_isready, "--host=${ADDRESS}", --username=app]
      interval: 10s
      start_period: 2m

  # Gets the domain's certificate, and passes HTTP, WebSockets and gRPC on to the program.
  caddy:
    <<: *service
    profiles: [first-server]
    image: caddy:2.11
    volumes: ["caddy:/data"]
    mem_limit: 256m
    environment:
      GOMEMLIMIT: 192MiB
      CADDYFILE: ${CADDYFILE}
    entrypoint: [sh, -ec, 'printf %s "$$CADDYFILE" >/tmp/Caddyfile; exec caddy "$$1" --config /tmp/Caddyfile >/dev/null', caddy]
    command: [run]

volumes:
  backups:
  caddy:
  kafka:
  postgres:
  secrets:
