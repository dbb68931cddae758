# The platform file. It has no addresses or passwords: RKCY_KAFKA_BOOTSTRAP and
# RKCY_POSTGRES_DSN come from the secret rpg-servers.
name: rpg
environment: prod
replication_factor: 3
# The other replicas in process.yaml are standbys.
active_processors: 1

# In your own application, keep the default of one partition until a Concern has a partition key,
# which it cannot gain afterwards. Each takes three on the brokers; see docs/guide/deployment.md.
concerns:
  - name: player
    partitions: 4
  - name: character
    partitions: 4
  - name: offer
    partitions: 4

storage:
  targets:
    - name: main
      role: primary

edge:
  http: 0.0.0.0:11370
  grpc: 0.0.0.0:11371
  # The Pods of proxy.yaml, which network.yaml makes the only clients of the edges. Narrow this to your Pod network.
  trusted_proxies: [10.0.0.0/8, 100.64.0.0/10, 172.16.0.0/12, 192.168.0.0/16]
  # The edges refuse to start without one of these; see docs/guide/security.md.
  # auth:
  #   keys: /etc/rpg-keys/keys.txt
  #   issuers: [{url: "https://id.example", name: game}]

processor:
  # Keep this well below the memory limit in process.yaml: librdkafka and in-flight
  # work need about as much again.
  cache_bytes: 256MiB
