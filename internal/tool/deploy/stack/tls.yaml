# Added to compose.yaml when Kafka and PostgreSQL listen beyond loopback. Other customers of the provider may share that
# network, so both accept only clients with the project's certificate.
#
# Three users read the one key. PostgreSQL and its clients accept that only if root owns the file, and at most a group
# may read it. That group is 999, which is PostgreSQL's own.
x-tls: &tls
  group_add: ["999"]
  volumes: ["tls:/tls:ro"]
  # A container whose label is outdated cannot talk to the others.
  labels: {rkcy.network: "${NETWORK}"}

services:
  app: *tls
  backup: *tls
  cli:
    <<: *tls
    volumes: ["tls:/tls"]
  kafka:
    <<: *tls
    environment:
      TLS_SETTINGS: |
        listener.security.protocol.map=BROKER:SSL,CONTROLLER:SSL
        ssl.client.auth=required
        ssl.keystore.type=PEM
        ssl.keystore.location=/tls/server.pem
        ssl.truststore.type=PEM
        ssl.truststore.location=/tls/ca.pem
  postgres:
    <<: *tls
    # These are not part of the command, which a project may replace to tune the database.
    entrypoint:
      - sh
      - -c
      - >-
        exec docker-entrypoint.sh "$$@" -c hba_file=/tls/pg_hba.conf
        -c ssl=on -c ssl_cert_file=/tls/server.pem -c ssl_key_file=/tls/server.pem -c ssl_ca_file=/tls/ca.pem
      - postgres

volumes:
  tls:
