# Example alert rules for Holdfast. docs/how-to/monitoring.md has the scrape configuration.
# Every node reports the whole cluster, so the rules aggregate by `job`: use one job for each cluster.
groups:
  - name: holdfast
    rules:
      - alert: HoldfastUnreachable
        expr: max by (job) (up{job=~"holdfast.*"}) == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: No node of {{ $labels.job }} can be scraped.

      - alert: HoldfastNoQuorum
        expr: max by (job) (holdfast_cluster_quorum) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The cluster has no quorum. It accepts no changes, and its HA VMs stop or pause.

      - alert: HoldfastNodeDown
        expr: >-
          max by (job, node) (
            holdfast_node_state{state=~"unknown|fencing|fenced"} and on (job, instance) holdfast_cluster_quorum == 1
          ) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Node {{ $labels.node }} is silent or fenced.

      - alert: HoldfastLeaseMarginLow
        expr: max by (job, node) (holdfast_node_lease_margin_low) == 1
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.node }} came close to losing its lease, or lost it. Check its load and the cluster network.

      - alert: HoldfastHaVmDown
        expr: >-
          max by (job, vm) (holdfast_vm_running) == 0
          and on (job, vm) holdfast_vm_requested_running == 1
          and on (job, vm) holdfast_vm_ha == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: HA VM {{ $labels.vm }} should run and does not. See clusterctl ha explain.

      - alert: HoldfastDegraded
        expr: max by (job) (holdfast_ha_problems) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The cluster is degraded. See clusterctl ha status.

      - alert: HoldfastHaDisarmed
        expr: max by (job) (holdfast_ha_disarmed) == 1
        for: 2h
        labels: { severity: warning }
        annotations:
          summary: HA is still disarmed. Run clusterctl ha arm.

      - alert: HoldfastPoolUnavailable
        expr: min by (job, node, pool) (holdfast_pool_available) == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: Node {{ $labels.node }} cannot use the pool {{ $labels.pool }}.

      - alert: HoldfastPoolNearlyFull
        expr: min by (job, node, pool) (holdfast_pool_free_bytes / holdfast_pool_capacity_bytes) <= 0.2
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The pool {{ $labels.pool }} on {{ $labels.node }} is at least 80 % full.

      - alert: HoldfastPoolMetadataNearlyFull
        expr: max by (job, node, pool) (holdfast_pool_metadata_used_ratio) >= 0.8
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: The thin metadata of the pool {{ $labels.pool }} on {{ $labels.node }} is at least 80 % full.

      - alert: HoldfastPoolOvercommitted
        expr: >
          max by (job, node, pool) (
            holdfast_pool_promised_bytes / (holdfast_pool_capacity_bytes > 0)
            > (holdfast_pool_overcommit_limit_ratio or holdfast_pool_capacity_bytes * 0 + 1))
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The pool {{ $labels.pool }} on {{ $labels.node }} is overcommitted.

      - alert: HoldfastNodeDiskFull
        expr: max by (job, node) (holdfast_node_disk_full) == 1
        labels: { severity: critical }
        annotations:
          summary: The disk under the data directory of {{ $labels.node }} is full.

      - alert: HoldfastNodeMemoryLow
        # A node of 0.2.0 does not report its total.
        expr: >-
          max by (job, node) (holdfast_node_memory_used_bytes
          / (holdfast_node_memory_total_bytes or holdfast_node_memory_bytes)) > 0.95
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.node }} uses more than 95 % of its memory.

      - alert: HoldfastTaskFailed
        expr: max by (job, node) (increase(holdfast_node_tasks_failed_total[15m])) > 0
        labels: { severity: info }
        annotations:
          summary: A task failed on {{ $labels.node }}. See clusterctl task list.

      - alert: HoldfastBackupJobFailing
        expr: max by (job, backup_job, action) (holdfast_backup_job_failing) > 0
        labels: { severity: warning }
        annotations:
          summary: The last {{ $labels.action }} run of {{ $labels.backup_job }} failed. See clusterctl backup job list.

      - alert: HoldfastBackupJobMissed
        expr: max by (job, backup_job, action) (increase(holdfast_backup_job_missed_total[1d])) > 0
        labels: { severity: warning }
        annotations:
          summary: Backup job {{ $labels.backup_job }} missed a {{ $labels.action }} run within the last day.

      - alert: HoldfastNotificationFailed
        expr: max by (job, node) (increase(holdfast_node_notifications_failed_total[1h])) > 0
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.node }} could not send a notification. See clusterctl notification list.

      - alert: HoldfastCertificateExpiring
        expr: max by (job, kind, name) (holdfast_certificate_expiry_timestamp_seconds) - time() < 14 * 86400
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: The {{ $labels.kind }} certificate of {{ $labels.name }} expires within 14 days.
