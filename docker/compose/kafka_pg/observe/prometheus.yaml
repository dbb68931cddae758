global:
  scrape_interval: 5s
  evaluation_interval: 5s
rule_files:
  - alerts.yaml
scrape_configs:
  - job_name: rkcy
    static_configs:
      # Which targets run depends on the compose profile. The others are shown as down,
      # which raises no alert.
      - targets:
          - rpg:11372
          - rpg-storage:11372
          - rpg-admin:11372
          - rpg-edge:11372
          # An rpg on this machine, started with --metrics-listen 0.0.0.0:11372.
          - host.docker.internal:11372
    # The name of a service with several replicas resolves to all of them. A static target
    # would alternate between the active processor and the standby.
    dns_sd_configs:
      - names: [rpg-process]
        type: A
        port: 11372
        refresh_interval: 5s
