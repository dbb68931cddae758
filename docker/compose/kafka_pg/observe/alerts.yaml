# Each alert has a page in docs/runbooks. A test asks a running platform for every
# metric that is named here.
groups:
  - name: rocketcycle
    rules:
      - alert: StuckTransaction
        expr: max by (instance) (rkcy_transactions_open_age_seconds) > 120 or max by (instance) (rkcy_sagas_stuck) > 0
        for: 30s
        labels:
          severity: page
        annotations:
          summary: A transaction holds or waits for an instance for minutes, or a saga is stuck, at {{ $labels.instance }}.
          runbook: docs/runbooks/stuck-transaction.md
      # One now and then is normal: a broker was away, or a processor stood still.
      - alert: CommitsLost
        expr: sum by (instance) (increase(rkcy_commits_lost_total[10m])) >= 3
        labels:
          severity: ticket
        annotations:
          summary: The processor {{ $labels.instance }} loses commits again and again, and restores its partitions each time.
          runbook: docs/runbooks/commits-lost.md
      - alert: StorageLag
        expr: max by (concern, target) (rkcy_storage_lag_seconds) > 60 or max by (concern, target) (rkcy_storage_failing) > 0
        for: 1m
        labels:
          severity: page
        annotations:
          summary: Changes of {{ $labels.concern }} do not get into {{ $labels.target }}.
          runbook: docs/runbooks/storage-lag.md
      # Only storage workers have the metrics of StorageLag: where there is none, it is silent.
      - alert: StorageWithoutWorker
        expr: max by (concern) (rkcy_platform_partitions) unless on (concern) max by (concern) (rkcy_storage_lag_seconds)
        for: 1m
        labels:
          severity: page
        annotations:
          summary: No storage worker writes the changes of {{ $labels.concern }} anywhere.
          runbook: docs/runbooks/storage-lag.md
      - alert: ErrorTopicGrowing
        expr: sum(increase(rkcy_quarantined_total[5m])) > 0
        labels:
          severity: ticket
        annotations:
          summary: Records were put into the error topics.
          runbook: docs/runbooks/error-topic-growing.md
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
      # Processes report a stall only after its own grace period.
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
          summary: The edge {{ $labels.instance }} refuses requests since too many are in flight.
          runbook: docs/runbooks/edge-shedding.md
