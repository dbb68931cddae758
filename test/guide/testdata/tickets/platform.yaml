name: tickets
kafka:
  bootstrap: 127.0.0.1:9092
concerns:
  - name: show
  - name: seat
storage:
  targets:
    - name: main
      dsn: postgres://tickets:tickets@127.0.0.1:5432/tickets
