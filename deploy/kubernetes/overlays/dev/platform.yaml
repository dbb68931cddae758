# The platform file of the overlay: one broker.
name: rpg
environment: dev
development: true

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

processor:
  cache_bytes: 128MiB
