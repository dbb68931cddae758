# Each alert has a page in docs/runbooks. A test checks that a running platform exports
# every metric used here.
groups:
  - name: rocketcycle
    rules:
      # The edge tells the platform's failures from those that clients and the application cause.
      - alert: RequestsFailing
        expr: max by (instance) (rkcy_stalls{reason="requests_failing"}) > 0
        for: 30s
        labels:
          severity: page
        annotations:
          summary: Requests at the edge {{ $labels.instance }} keep failing because of the platform.
          runbook: docs/runbooks/requests-failing.md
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
        expr: max by (concern, reason) (rkcy_stalls{reason!~"requests_failing|contention"}) > 0
        for: 30s
        labels:
          severity: page
        annotations:
          summary: 'Partitions of {{ $labels.concern }} cannot make progress: {{ $labels.reason }}.'
          runbook: docs/runbooks/partition-stalled.md
      # A long queue is normal in a sale. One that stands still becomes an overdue lock, which pages.
      - alert: InstanceContended
        expr: max by (concern) (rkcy_stalls{reason="contention"}) > 0
        for: 1m
        labels:
          severity: ticket
        annotations:
          summary: Transactions queue for an instance of {{ $labels.concern }}.
          runbook: docs/runbooks/partition-stalled.md
      - alert: EdgeShedding
        expr: sum by (instance) (rate(rkcy_edge_shed_total[1m])) > 0
        for: 30s
        labels:
          severity: ticket
        annotations:
          summary: The edge {{ $labels.instance }} is rejecting requests because too many are in flight.
          runbook: docs/runbooks/edge-shedding.md
      # The other alerts need metrics from a running process. Processes exit if the database does
      # not match the log.
      - alert: PlatformDown
        expr: max(count_over_time(rkcy_platform_version[1d])) unless max(rkcy_platform_version)
        for: 1m
        labels:
          severity: page
        annotations:
          summary: No process of the platform is running.
          runbook: docs/runbooks/platform-down.md
      - alert: NoEdge
        expr: max(rkcy_platform_version) unless max(rkcy_edge_in_flight)
        for: 1m
        labels:
          severity: page
        annotations:
          summary: No edge is running.
          runbook: docs/runbooks/platform-down.md
      # A platform that has had no standby for most of the past day is assumed to need none.
      - alert: StandbyLost
        expr: sum(rkcy_standby_partitions) == 0 and avg_over_time((sum(rkcy_standby_partitions) > bool 0)[1d:1m]) > 0.5
        for: 5m
        labels:
          severity: ticket
        annotations:
          summary: No processor is left as a standby.
          runbook: docs/runbooks/standby-lost.md
      - alert: ProcessorShedding
        expr: sum by (instance) (rate(rkcy_processor_shed_total[1m])) > 0
        for: 30s
        labels:
          severity: ticket
        annotations:
          summary: The processor {{ $labels.instance }} is rejecting transactions because too much work is waiting.
          runbook: docs/runbooks/edge-shedding.md
      # Mismatches are normal during a rolling upgrade.
      - alert: FunctionMismatches
        expr: sum(increase(rkcy_function_mismatches_total[10m])) > 0
        for: 30m
        labels:
          severity: ticket
        annotations:
          summary: Replays of a function keep making different calls.
          runbook: docs/runbooks/function-mismatches.md
      - alert: ScheduleFailed
        expr: max by (schedule) (rkcy_schedule_failed) > 0
        labels:
          severity: ticket
        annotations:
          summary: The latest run of the schedule {{ $labels.schedule }} failed.
          runbook: docs/runbooks/schedule-failed.md
      - alert: ScheduleLate
        expr: min by (schedule) (rkcy_schedule_late_seconds) > 60
        for: 1m
        labels:
          severity: ticket
        annotations:
          summary: No edge has started the run of the schedule {{ $labels.schedule }}.
          runbook: docs/runbooks/schedule-failed.md
      - alert: InstancesDiffer
        expr: max by (concern, target) (rkcy_verify_differences) > 0
        labels:
          severity: ticket
        annotations:
          summary: Instances of {{ $labels.concern }} in {{ $labels.target }} differ from the log.
          runbook: docs/runbooks/instances-differ.md
