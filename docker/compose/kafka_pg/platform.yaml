# The platform file for the rpg container. It refers to the servers by their service
# names in compose.yaml, and writes changes to both databases.
name: rpg
environment: dev
# The other replica of rpg-process in compose.yaml is a standby.
active_processors: 1

kafka:
  bootstrap: kafka:19092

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
      dsn: postgres://rpg:rpg@postgres:5432/rpg?sslmode=disable
    - name: secondary
      role: secondary
      dsn: postgres://rpg:rpg@postgres-secondary:5432/rpg?sslmode=disable

processor:
  cache_bytes: 256MiB
