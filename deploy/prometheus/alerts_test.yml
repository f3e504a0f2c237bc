# promtool test rules deploy/prometheus/alerts_test.yml
rule_files: [alerts.yml]
tests:
  - name: a node that is cut off causes one alert, whatever it says of the others
    interval: 1m
    input_series:
      - { series: 'holdfast_cluster_quorum{job="holdfast",instance="a"}', values: 1x10 }
      - { series: 'holdfast_cluster_quorum{job="holdfast",instance="c"}', values: 0x10 }
      - { series: 'holdfast_node_state{job="holdfast",instance="a",node="a",state="unknown"}', values: 0x10 }
      - { series: 'holdfast_node_state{job="holdfast",instance="a",node="c",state="fenced"}', values: 1x10 }
      - { series: 'holdfast_node_state{job="holdfast",instance="c",node="a",state="unknown"}', values: 1x10 }
    alert_rule_test:
      - { eval_time: 5m, alertname: HoldfastNoQuorum, exp_alerts: [] }
      - eval_time: 5m
        alertname: HoldfastNodeDown
        exp_alerts:
          - exp_labels: { job: holdfast, node: c, severity: critical }
            exp_annotations: { summary: Node c is silent or fenced. }

  - name: a low lease margin alerts at once
    interval: 1m
    input_series:
      - { series: 'holdfast_node_lease_margin_low{job="holdfast",node="a"}', values: 0 1 0 }
    alert_rule_test:
      - eval_time: 1m
        alertname: HoldfastLeaseMarginLow
        exp_alerts:
          - exp_labels: { job: holdfast, node: a, severity: warning }
            exp_annotations:
              summary: Node a came close to losing its lease, or lost it. Check its load and the cluster network.
      - { eval_time: 2m, alertname: HoldfastLeaseMarginLow, exp_alerts: [] }

  - name: only an HA VM that should run is missed
    interval: 1m
    input_series:
      - { series: 'holdfast_vm_running{job="holdfast",vm="web"}', values: 0x10 }
      - { series: 'holdfast_vm_requested_running{job="holdfast",vm="web"}', values: 1x10 }
      - { series: 'holdfast_vm_ha{job="holdfast",vm="web"}', values: 1x10 }
      - { series: 'holdfast_vm_running{job="holdfast",vm="off"}', values: 0x10 }
      - { series: 'holdfast_vm_requested_running{job="holdfast",vm="off"}', values: 0x10 }
      - { series: 'holdfast_vm_ha{job="holdfast",vm="off"}', values: 1x10 }
    alert_rule_test:
      - eval_time: 8m
        alertname: HoldfastHaVmDown
        exp_alerts:
          - exp_labels: { job: holdfast, vm: web, severity: critical }
            exp_annotations: { summary: HA VM web should run and does not. See clusterctl ha explain. }

  - name: a backup job alerts until a run succeeds
    interval: 1m
    input_series:
      - { series: 'holdfast_backup_job_failing{job="holdfast",backup_job="nightly",action="backup"}', values: 1x5 0x5 }
    alert_rule_test:
      - eval_time: 3m
        alertname: HoldfastBackupJobFailing
        exp_alerts:
          - exp_labels: { job: holdfast, backup_job: nightly, action: backup, severity: warning }
            exp_annotations: { summary: The last backup run of nightly failed. See clusterctl backup job list. }
      - { eval_time: 9m, alertname: HoldfastBackupJobFailing, exp_alerts: [] }

  - name: overcommit within a pool's limit causes no alert
    interval: 1m
    input_series:
      - { series: 'holdfast_pool_capacity_bytes{job="holdfast",node="a",pool="plain"}', values: 100x15 }
      - { series: 'holdfast_pool_promised_bytes{job="holdfast",node="a",pool="plain"}', values: 150x15 }
      - { series: 'holdfast_pool_capacity_bytes{job="holdfast",node="a",pool="allowed"}', values: 100x15 }
      - { series: 'holdfast_pool_promised_bytes{job="holdfast",node="a",pool="allowed"}', values: 150x15 }
      - { series: 'holdfast_pool_overcommit_limit_ratio{job="holdfast",node="a",pool="allowed"}', values: 2x15 }
    alert_rule_test:
      - eval_time: 12m
        alertname: HoldfastPoolOvercommitted
        exp_alerts:
          - exp_labels: { job: holdfast, node: a, pool: plain, severity: warning }
            exp_annotations: { summary: The pool plain on a is overcommitted. }
