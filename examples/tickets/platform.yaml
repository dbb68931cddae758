name: tickets
kafka:
  bootstrap: 127.0.0.1:9092
storage:
  targets:
    - name: main
      dsn: postgres://tickets:tickets@127.0.0.1:5432/tickets
