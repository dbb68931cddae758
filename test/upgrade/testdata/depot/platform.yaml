name: depot
without_partition_key: [all]
processor:
  workers: 2 # so that transactions take locks
storage:
  targets:
    - name: main
schedules:
  - name: new-year
    cron: "0 0 1 1 *"
    missed: once
    method: depot.v1.DepotService/CancelTransfer
    request: {from: ann, to: nobody}
