# Apache Kafka for development: one node, broker and controller, KRaft.
ARG KAFKA_IMAGE=apache/kafka:4.4.0
FROM ${KAFKA_IMAGE}

# The Apache Kafka image turns KAFKA_X_Y into the setting x.y. It uses its default file
# only if no such variable is set, so every required setting must be listed here.
ENV CLUSTER_ID=cm9ja2V0Y3ljbGUtMDAwMQ \
    KAFKA_NODE_ID=1 \
    KAFKA_PROCESS_ROLES=broker,controller \
    KAFKA_CONTROLLER_QUORUM_VOTERS=1@localhost:9093 \
    KAFKA_CONTROLLER_LISTENER_NAMES=CONTROLLER \
    KAFKA_LISTENERS=HOST://:9092,CONTROLLER://localhost:9093 \
    KAFKA_ADVERTISED_LISTENERS=HOST://127.0.0.1:9092 \
    KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=HOST:PLAINTEXT,INTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT \
    KAFKA_INTER_BROKER_LISTENER_NAME=HOST \
    KAFKA_LOG_DIRS=/var/lib/kafka/data \
    # A single node can hold only one replica.
    KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR=1 \
    KAFKA_SHARE_COORDINATOR_STATE_TOPIC_REPLICATION_FACTOR=1 \
    KAFKA_SHARE_COORDINATOR_STATE_TOPIC_MIN_ISR=1 \
    # The first "platform update" waits for this topic, which has 50 partitions by default.
    KAFKA_OFFSETS_TOPIC_NUM_PARTITIONS=4 \
    # Kafka does not fsync by default, so a single node would lose acknowledged
    # records on power loss.
    KAFKA_LOG_FLUSH_INTERVAL_MESSAGES=1 \
    # The recommended timing; see docs/guide/deployment.md#prepare-kafka.
    KAFKA_BROKER_SESSION_TIMEOUT_MS=3000 \
    KAFKA_BROKER_HEARTBEAT_INTERVAL_MS=500 \
    KAFKA_REPLICA_FETCH_BACKOFF_MS=100 \
    KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS=0 \
    # Allow session timeouts below 6 s.
    KAFKA_GROUP_MIN_SESSION_TIMEOUT_MS=500 \
    # A 10 MiB record plus its framing.
    KAFKA_MESSAGE_MAX_BYTES=10551296 \
    # "platform update" creates the topics; a misspelled name must not create one.
    KAFKA_AUTO_CREATE_TOPICS_ENABLE=false \
    # Keep the offsets of idle groups for a year.
    KAFKA_OFFSETS_RETENTION_MINUTES=525600 \
    KAFKA_HEAP_OPTS="-Xms512m -Xmx1g"

EXPOSE 9092
HEALTHCHECK --interval=10s --timeout=10s --start-period=60s --retries=6 \
    CMD ["/bin/sh", "-c", "KAFKA_HEAP_OPTS=-Xmx128m exec /opt/kafka/bin/kafka-broker-api-versions.sh --bootstrap-server 127.0.0.1:9092 >/dev/null 2>&1"]
