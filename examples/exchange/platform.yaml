# The platform file of the exchange. The program contains it; `-f FILE` uses another one.
name: exchange
environment: dev

kafka:
  bootstrap: 127.0.0.1:9092          # or RKCY_KAFKA_BOOTSTRAP

concerns:
  - {name: account, partitions: 2}
  - {name: market, partitions: 2}
  - {name: order, partitions: 2}
  - {name: trade, partitions: 2}
  - {name: withdrawal, partitions: 2}

storage:
  targets:
    - name: main
      role: primary
      dsn: postgres://exchange:exchange@127.0.0.1:5432/exchange   # or RKCY_POSTGRES_DSN

edge:
  http: 127.0.0.1:11370
  grpc: 127.0.0.1:11371
