# The platform file of the rpg example. The program contains it; `-f FILE` uses
# another one.
name: rpg
environment: dev

kafka:
  bootstrap: 127.0.0.1:9092          # or RKCY_KAFKA_BOOTSTRAP

# Changes stay in the log for 7 days, so a backup must be younger than that to
# catch up. To change this for a Concern, add `retention: {storage: 30d}`.
concerns:
  - name: player
    partitions: 4
  - name: character
    partitions: 4
  - name: offer
    partitions: 4

# The game demonstrates transactions across workers, so it allows several although it has no partition keys.
without_partition_key: [all]

storage:
  targets:
    - name: main
      role: primary
      dsn: postgres://rpg:rpg@127.0.0.1:5432/rpg   # or RKCY_POSTGRES_DSN

edge:
  http: 127.0.0.1:11370
  grpc: 127.0.0.1:11371

processor:
  cache_bytes: 256MiB
