# Each alert has a page in docs/runbooks. A test checks that a running platform exports
# every metric used here.
groups:
  - name: rocketcycle
    rules:
      - alert: StuckTransaction
        expr: max by (instance) (rkcy_transactions_open_age_seconds) > 120 or max by (instance) (rkcy_sagas_stuck) > 0
        for: 30s
        labels:
          severity: page
        annotations:
          summary: A transaction has held or waited for a lock for minutes, or a saga is stuck, at {{ $labels.instance }}.
          runbook: docs/runbooks/stuck-transaction.md
      # An occasional lost commit is normal after a broker outage or a process pause.
      - alert: CommitsLost
        expr: sum by (instance) (increase(rkcy_commits_lost_total[10m])) >= 3
        labels:
          severity: ticket
        annotations:
          summary: The processor {{ $labels.instance }} keeps losing commits, and restores its partitions each time.
          runbook: docs/runbooks/commits-lost.md
      - alert: StorageLag
        expr: max by (concern, target) (rkcy_storage_lag_seconds) > 60 or max by (concern, target) (rkcy_storage_failing) > 0
        for: 1m
        labels:
          severity: page
        annotations:
          summary: Changes of {{ $labels.concern }} are not reaching {{ $labels.target }}.
          runbook: docs/runbooks/storage-lag.md
      # Only storage workers export the metrics for StorageLag, so it cannot fire without one.
      - alert: StorageWithoutWorker
        expr: max by (concern) (rkcy_platform_partitions) unless on (concern) max by (concern) (rkcy_storage_lag_seconds)
        for: 1m
        labels:
          severity: page
        annotations:
          summary: No storage worker is writing the changes of {{ $labels.concern }}.
          runbook: docs/runbooks/storage-lag.md
      - alert: NewDeadLetters
        expr: sum(increase(rkcy_dead_letters_total[5m])) > 0
        labels:
          severity: ticket
        annotations:
          summary: Records were dead-lettered.
          runbook: docs/runbooks/new-dead-letters.md
      - alert: PartitionWithoutOwner
        expr: >-
          max by (concern) (rkcy_platform_partitions)
          - (sum by (concern) (rkcy_partitions_owned) or 0 * max by (concern) (rkcy_platform_partitions)) > 0
        for: 30s
        labels:
          severity: page
        annotations:
          summary: '{{ $value }} partitions of {{ $labels.concern }} have no owner.'
          runbook: docs/runbooks/partition-without-owner.md
      # Processes already apply a grace period before they report a stall.
      - alert: PartitionStalled
        expr: max by (concern, reason) (rkcy_stalls) > 0
        for: 30s
        labels:
          severity: page
        annotations:
          summary: 'Partitions of {{ $labels.concern }} cannot make progress: {{ $labels.reason }}.'
          runbook: docs/runbooks/partition-stalled.md
      - alert: EdgeShedding
        expr: sum by (instance) (rate(rkcy_edge_shed_total[1m])) > 0
        for: 30s
        labels:
          severity: ticket
        annotations:
          summary: The edge {{ $labels.instance }} is rejecting requests because too many are in flight.
          runbook: docs/runbooks/edge-shedding.md
