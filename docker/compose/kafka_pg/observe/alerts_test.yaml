# promtool test rules: each alert fires when it should, and not before.
rule_files:
  - alerts.yaml
evaluation_interval: 10s
tests:
  - interval: 10s
    input_series:
      - series: rkcy_transactions_open_age_seconds{instance="a"}
        values: 0+10x60
      - series: rkcy_sagas_stuck{instance="b"}
        values: 0x60 1x60
      - series: rkcy_commits_lost_total{instance="a"}
        values: 0x30 1x20 2x20 3x20
      - series: rkcy_commits_lost_total{instance="b"}
        values: 0x30 2x60
      - series: rkcy_storage_lag_seconds{concern="player",target="main"}
        values: 0x30 61x60
      - series: rkcy_storage_failing{concern="player",target="copy"}
        values: 0x60
      - series: rkcy_dead_letters_total{instance="a"}
        values: 0x30 1x60
      - series: rkcy_platform_partitions{concern="player",instance="a"}
        values: 4x120
      # Its only storage worker stops after 30 min.
      - series: rkcy_platform_partitions{concern="item",instance="a"}
        values: 4x250
      - series: rkcy_partitions_owned{concern="item",instance="a"}
        values: 4x250
      - series: rkcy_storage_lag_seconds{concern="item",target="main"}
        values: 0x180 _x70
      - series: rkcy_partitions_owned{concern="player",instance="a"}
        values: 4x30 3x30 _x60
      - series: rkcy_edge_shed_total{instance="a"}
        values: 0x30 0+5x60
      # Two processes report the same stall from 5 to 10 min. The other one lasts 20 s.
      - series: rkcy_stalls{concern="player",reason="no_progress",instance="a"}
        values: 0x30 2x30 0x30
      - series: rkcy_stalls{concern="player",reason="no_progress",instance="b"}
        values: 0x30 2x30 0x30
      - series: rkcy_stalls{concern="item",reason="commits_failing",instance="a"}
        values: 0x46 1 1 0x30
      - series: rkcy_stalls{concern="item",reason="contention",instance="a"}
        values: 0x30 1x30 0x30
      - series: rkcy_stalls{reason="requests_failing",instance="a"}
        values: _x42 1x12 stale
    alert_rule_test:
      - eval_time: 7m20s
        alertname: RequestsFailing
      - eval_time: 8m
        alertname: RequestsFailing
        exp_alerts:
          - exp_labels: {severity: page, instance: a}
            exp_annotations:
              summary: Requests at the edge a keep failing because of the platform.
              runbook: docs/runbooks/requests-failing.md
      - eval_time: 9m30s
        alertname: RequestsFailing
      - eval_time: 4m
        alertname: PartitionStalled
      - eval_time: 8m
        alertname: PartitionStalled
        exp_alerts:
          - exp_labels: {severity: page, concern: player, reason: no_progress}
            exp_annotations:
              summary: 'Partitions of player cannot make progress: no_progress.'
              runbook: docs/runbooks/partition-stalled.md
      - eval_time: 12m
        alertname: PartitionStalled
      - eval_time: 5m50s
        alertname: InstanceContended
      - eval_time: 8m
        alertname: InstanceContended
        exp_alerts:
          - exp_labels: {severity: ticket, concern: item}
            exp_annotations:
              summary: Transactions queue for an instance of item.
              runbook: docs/runbooks/partition-stalled.md
      - eval_time: 2m
        alertname: StuckTransaction
      - eval_time: 3m
        alertname: StuckTransaction
        exp_alerts:
          - exp_labels: {severity: page, instance: a}
            exp_annotations:
              summary: A transaction has held or waited for a lock for minutes, or a saga is stuck, at a.
              runbook: docs/runbooks/stuck-transaction.md
      - eval_time: 11m
        alertname: CommitsLost
      - eval_time: 13m
        alertname: CommitsLost
        exp_alerts:
          - exp_labels: {severity: ticket, instance: a}
            exp_annotations:
              summary: The processor a keeps losing commits, and restores its partitions each time.
              runbook: docs/runbooks/commits-lost.md
      - eval_time: 4m
        alertname: StorageLag
      - eval_time: 8m
        alertname: StorageLag
        exp_alerts:
          - exp_labels: {severity: page, concern: player, target: main}
            exp_annotations:
              summary: Changes of player are not reaching main.
              runbook: docs/runbooks/storage-lag.md
      - eval_time: 30m
        alertname: StorageWithoutWorker
      - eval_time: 40m
        alertname: StorageWithoutWorker
        exp_alerts:
          - exp_labels: {severity: page, concern: item}
            exp_annotations:
              summary: No storage worker is writing the changes of item.
              runbook: docs/runbooks/storage-lag.md
      - eval_time: 4m
        alertname: NewDeadLetters
      - eval_time: 6m
        alertname: NewDeadLetters
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations:
              summary: Records were dead-lettered.
              runbook: docs/runbooks/new-dead-letters.md
      - eval_time: 4m
        alertname: PartitionWithoutOwner
      - eval_time: 8m
        alertname: PartitionWithoutOwner
        exp_alerts:
          - exp_labels: {severity: page, concern: player}
            exp_annotations:
              summary: 1 partitions of player have no owner.
              runbook: docs/runbooks/partition-without-owner.md
      - eval_time: 18m
        alertname: PartitionWithoutOwner
        exp_alerts:
          - exp_labels: {severity: page, concern: player}
            exp_annotations:
              summary: 4 partitions of player have no owner.
              runbook: docs/runbooks/partition-without-owner.md
      - eval_time: 4m
        alertname: EdgeShedding
      - eval_time: 8m
        alertname: EdgeShedding
        exp_alerts:
          - exp_labels: {severity: ticket, instance: a}
            exp_annotations:
              summary: The edge a is rejecting requests because too many are in flight.
              runbook: docs/runbooks/edge-shedding.md
  - interval: 10s
    input_series:
      # The edge stops after 10 min, the standby after 20, and the last process after 40.
      - series: rkcy_edge_in_flight{instance="edge"}
        values: 0x60 stale
      - series: rkcy_standby_partitions{instance="b"}
        values: 8x120 stale
      - series: rkcy_standby_partitions{instance="a"}
        values: 0x240 stale
      - series: rkcy_platform_version{instance="a"}
        values: 1x240 stale
      - series: rkcy_processor_shed_total{instance="a"}
        values: 0x30 0+5x60
      # An upgrade causes mismatches for 5 min. After 40 min, they start again and do not stop.
      - series: rkcy_function_mismatches_total{instance="a"}
        values: 0+1x30 30x210 30+1x240
      - series: rkcy_schedule_failed{schedule="report"}
        values: 0x30 1x30
      - series: rkcy_schedule_late_seconds{schedule="report"}
        values: 0x30 0+10x30
      - series: rkcy_verify_differences{concern="player",target="main"}
        values: 0x30 2x30
    alert_rule_test:
      - eval_time: 9m
        alertname: NoEdge
      - eval_time: 12m
        alertname: NoEdge
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: No edge is running.
              runbook: docs/runbooks/platform-down.md
      - eval_time: 42m
        alertname: NoEdge
      - eval_time: 39m
        alertname: PlatformDown
      - eval_time: 42m
        alertname: PlatformDown
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: No process of the platform is running.
              runbook: docs/runbooks/platform-down.md
      - eval_time: 24m
        alertname: StandbyLost
      - eval_time: 27m
        alertname: StandbyLost
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations:
              summary: No processor is left as a standby.
              runbook: docs/runbooks/standby-lost.md
      - eval_time: 4m
        alertname: ProcessorShedding
      - eval_time: 8m
        alertname: ProcessorShedding
        exp_alerts:
          - exp_labels: {severity: ticket, instance: a}
            exp_annotations:
              summary: The processor a is rejecting transactions because too much work is waiting.
              runbook: docs/runbooks/edge-shedding.md
      - eval_time: 35m
        alertname: FunctionMismatches
      - eval_time: 75m
        alertname: FunctionMismatches
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations:
              summary: Replays of a function keep making different calls.
              runbook: docs/runbooks/function-mismatches.md
      - eval_time: 4m
        alertname: ScheduleFailed
      - eval_time: 6m
        alertname: ScheduleFailed
        exp_alerts:
          - exp_labels: {severity: ticket, schedule: report}
            exp_annotations:
              summary: The latest run of the schedule report failed.
              runbook: docs/runbooks/schedule-failed.md
      - eval_time: 6m
        alertname: ScheduleLate
      - eval_time: 8m
        alertname: ScheduleLate
        exp_alerts:
          - exp_labels: {severity: ticket, schedule: report}
            exp_annotations:
              summary: No edge has started the run of the schedule report.
              runbook: docs/runbooks/schedule-failed.md
      - eval_time: 4m
        alertname: InstancesDiffer
      - eval_time: 6m
        alertname: InstancesDiffer
        exp_alerts:
          - exp_labels: {severity: ticket, concern: player, target: main}
            exp_annotations:
              summary: Instances of player in main differ from the log.
              runbook: docs/runbooks/instances-differ.md
  # A platform that has never had a standby, and one that has never run.
  - interval: 10s
    input_series:
      - series: rkcy_standby_partitions{instance="a"}
        values: 0x120
    alert_rule_test:
      - eval_time: 15m
        alertname: StandbyLost
      - eval_time: 15m
        alertname: PlatformDown
