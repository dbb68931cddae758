# Alerts for the scheduled backups. Load them in addition to the platform's alerts in
# docker/compose/kafka_pg/observe/alerts.yaml. The metrics come from kube-state-metrics or,
# for systemd, from node_exporter with --collector.systemd.
groups:
  - name: rocketcycle-backups
    rules:
      # A backup starts every 24 h and may take 12 h. Until the first one succeeds, its age
      # counts from the creation of the CronJob.
      - alert: BackupOverdue
        expr: |
          time() - (
            max by (namespace) (kube_cronjob_status_last_successful_time{cronjob="rpg-backup"})
            or max by (namespace) (kube_cronjob_created{cronjob="rpg-backup"})
          ) > 36 * 3600
        for: 15m
        labels:
          severity: ticket
        annotations:
          summary: No backup has succeeded in the namespace {{ $labels.namespace }} for 36 hours.
          runbook: docs/runbooks/backup-failed.md
      - alert: BackupFailed
        expr: max by (instance) (node_systemd_unit_state{name="rpg-backup.service",state="failed"}) == 1
        labels:
          severity: ticket
        annotations:
          summary: The latest backup on {{ $labels.instance }} failed.
          runbook: docs/runbooks/backup-failed.md
      - alert: BackupNotScheduled
        expr: |
          absent(
            kube_cronjob_spec_suspend{cronjob="rpg-backup"} == 0
            or node_systemd_unit_state{name="rpg-backup.timer",state="active"} == 1
          )
        for: 1h
        labels:
          severity: ticket
        annotations:
          summary: Prometheus sees no active CronJob or timer for backups.
          runbook: docs/runbooks/backup-failed.md
