name: ledger
concerns:
  - {name: account, partitions: 2}
storage:
  targets:
    - name: main
