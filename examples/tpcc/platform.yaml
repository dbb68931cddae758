# The platform file of the TPC-C example. The program contains it; `-f FILE` uses another one.
name: tpcc
environment: dev

kafka:
  bootstrap: 127.0.0.1:9092          # or RKCY_KAFKA_BOOTSTRAP

# The warehouse is the partition key of every Concern except item, so they need the same number of partitions.
concerns:
  - {name: warehouse, partitions: 2}
  - {name: district, partitions: 2}
  - {name: customer, partitions: 2}
  - {name: history, partitions: 2}
  - {name: order, partitions: 2}
  - {name: new_order_row, partitions: 2}
  - {name: order_line, partitions: 2}
  - {name: item, partitions: 2}
  - {name: stock, partitions: 2}

# Items belong to no warehouse, so a new order may have to read them on another worker.
without_partition_key: [item]

storage:
  targets:
    - name: main
      role: primary
      dsn: postgres://tpcc:tpcc@127.0.0.1:5432/tpcc   # or RKCY_POSTGRES_DSN

edge:
  http: 127.0.0.1:11370
  grpc: 127.0.0.1:11371
