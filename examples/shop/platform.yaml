# The platform file of the shop. The program contains it; `-f FILE` uses another one.
name: shop
environment: dev

kafka:
  bootstrap: 127.0.0.1:9092          # or RKCY_KAFKA_BOOTSTRAP

concerns:
  - name: product
    partitions: 4
  - name: cart
    partitions: 4
  - name: order
    partitions: 4
  - name: report
    partitions: 1

storage:
  targets:
    - name: main
      role: primary
      dsn: postgres://shop:shop@127.0.0.1:5432/shop   # or RKCY_POSTGRES_DSN

schedules:
  - name: nightly-report
    cron: "0 3 * * *"
    time_zone: Europe/Berlin
    method: shop.v1.ShopService/MakeReport
    time_field: at
    missed: all

edge:
  http: 127.0.0.1:11370
  grpc: 127.0.0.1:11371
