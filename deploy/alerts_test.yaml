# promtool test rules: each alert fires when it should, and not before.
rule_files:
  - alerts.yaml
evaluation_interval: 5m
tests:
  # Kubernetes. In "once", one backup succeeds, after 10 h. In "never", none does.
  - interval: 5m
    input_series:
      - series: kube_cronjob_created{namespace="once",cronjob="rpg-backup"}
        values: 0x600
      - series: kube_cronjob_status_last_successful_time{namespace="once",cronjob="rpg-backup"}
        values: _x120 36000x480
      - series: kube_cronjob_created{namespace="never",cronjob="rpg-backup"}
        values: 0x600
      - series: kube_cronjob_created{namespace="unrelated",cronjob="report"}
        values: 0x600
      # The CronJob is suspended after 40 h.
      - series: kube_cronjob_spec_suspend{namespace="once",cronjob="rpg-backup"}
        values: 0x480 1x120
    alert_rule_test:
      - eval_time: 36h
        alertname: BackupOverdue
      - eval_time: 37h
        alertname: BackupOverdue
        exp_alerts:
          - exp_labels: {namespace: never, severity: ticket}
            exp_annotations:
              summary: No backup has succeeded in the namespace never for 36 hours.
              runbook: docs/runbooks/backup-failed.md
      - eval_time: 47h
        alertname: BackupOverdue
        exp_alerts:
          - exp_labels: {namespace: never, severity: ticket}
            exp_annotations:
              summary: No backup has succeeded in the namespace never for 36 hours.
              runbook: docs/runbooks/backup-failed.md
          - exp_labels: {namespace: once, severity: ticket}
            exp_annotations:
              summary: No backup has succeeded in the namespace once for 36 hours.
              runbook: docs/runbooks/backup-failed.md
      - eval_time: 40h30m
        alertname: BackupNotScheduled
      - eval_time: 42h
        alertname: BackupNotScheduled
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations:
              summary: Prometheus sees no active CronJob or timer for backups.
              runbook: docs/runbooks/backup-failed.md
  # systemd. A backup fails after 1 h, and is repeated an hour later. The timer stops after 3 h.
  - interval: 5m
    input_series:
      - series: node_systemd_unit_state{instance="a",name="rpg-backup.service",state="failed"}
        values: 0x12 1x12 0x48
      - series: node_systemd_unit_state{instance="a",name="rpg-backup.timer",state="active"}
        values: 1x36 0x36
    alert_rule_test:
      - eval_time: 1h
        alertname: BackupFailed
      - eval_time: 1h30m
        alertname: BackupFailed
        exp_alerts:
          - exp_labels: {instance: a, severity: ticket}
            exp_annotations:
              summary: The latest backup on a failed.
              runbook: docs/runbooks/backup-failed.md
      - eval_time: 3h
        alertname: BackupFailed
      - eval_time: 3h30m
        alertname: BackupNotScheduled
      - eval_time: 5h
        alertname: BackupNotScheduled
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations:
              summary: Prometheus sees no active CronJob or timer for backups.
              runbook: docs/runbooks/backup-failed.md
  # Neither exporter is scraped.
  - alert_rule_test:
      - eval_time: 2h
        alertname: BackupNotScheduled
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations:
              summary: Prometheus sees no active CronJob or timer for backups.
              runbook: docs/runbooks/backup-failed.md
