# Alert rules for Galoo. Each alert has a section of its name in docs/operating/monitoring.md, and a test in alerts.test.yml.
# A `job` is one cluster, and an `instance` is one node.
groups:
  - name: galoo-availability
    rules:
      - alert: GalooNodeDown
        expr: up{job=~"galoo.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped. Check that it runs."
          runbook: docs/operating/monitoring.md#galoonodedown
      - alert: GalooClusterDown
        expr: max by (job) (up{job=~"galoo.*"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No node can be scraped. Check the nodes and the scrape credentials."
          runbook: docs/operating/monitoring.md#galooclusterdown
      - alert: GalooNodeRestarting
        expr: changes(galoo_start_time_seconds[30m]) >= 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps restarting. Read the end of its log."
          runbook: docs/operating/monitoring.md#galoonoderestarting
      - alert: GalooNoMetaLeader
        expr: max by (job) (galoo_meta_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The meta group has no leader. Start the stopped nodes."
          runbook: docs/operating/monitoring.md#galoonometaleader
      - alert: GalooShardsUnavailable
        expr: max by (job, game) (galoo_shards_unavailable) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Shards of {{ $labels.game }} have no quorum or no leader. Start the stopped nodes."
          runbook: docs/operating/monitoring.md#galooshardsunavailable
      - alert: GalooShardsUnderReplicated
        expr: max by (job) (galoo_shards_under_replicated) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Shards have an unreachable replica. Restore or replace its node."
          runbook: docs/operating/monitoring.md#galooshardsunderreplicated
      - alert: GalooReplicationLag
        expr: sum by (job, peer) (galoo_replication_lag_entries and galoo_peer_up == 1) > 10000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} lags behind its leaders. Check its disk and network."
          runbook: docs/operating/monitoring.md#galooreplicationlag
      - alert: GalooReplicaFailed
        expr: galoo_failed_replicas > 0
        labels: {severity: critical}
        annotations:
          summary: "A replica on {{ $labels.instance }} cannot apply its log. Run galoo status there."
          runbook: docs/operating/monitoring.md#galooreplicafailed

  - name: galoo-requests
    rules:
      # The second condition keeps a single failure on an idle protocol from paging.
      - alert: GalooRequestErrors
        expr: |
          sum by (job, protocol) (rate(galoo_requests_total{outcome="error"}[5m]))
            / sum by (job, protocol) (rate(galoo_requests_total[5m])) > 0.01
          and sum by (job, protocol) (increase(galoo_requests_total{outcome="error"}[5m])) >= 10
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Over 1% of {{ $labels.protocol }} requests fail. Run galoo status --check."
          runbook: docs/operating/monitoring.md#galoorequesterrors
      # Queries, scans and long polls are slow by nature, so only short calls count.
      - alert: GalooRequestsSlow
        expr: |
          histogram_quantile(0.99, sum by (job, protocol, call, le) (rate(
            galoo_request_duration_seconds_bucket{call=~"(?i)append|get|read|mutate|transact|produce|set"}[5m]
          ))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 of {{ $labels.protocol }} {{ $labels.call }} is over 0.5 s. Check disks and load."
          runbook: docs/operating/monitoring.md#galoorequestsslow
      - alert: GalooWritesRejected
        expr: rate(galoo_refused_total[2m]) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} rejects writes ({{ $labels.reason }}). Add capacity or write less."
          runbook: docs/operating/monitoring.md#galoowritesrejected

  - name: galoo-storage
    rules:
      - alert: GalooDiskFilling
        expr: |
          (galoo_disk_free_bytes - galoo_disk_reserve_bytes) / galoo_disk_size_bytes < 0.15
          or predict_linear(galoo_disk_free_bytes[6h], 24 * 3600) < galoo_disk_reserve_bytes
            and galoo_disk_free_bytes / galoo_disk_size_bytes < 0.5
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is filling up. Add space or shorten retention."
          runbook: docs/operating/monitoring.md#galoodiskfilling
      - alert: GalooDiskFull
        expr: galoo_disk_free_bytes < galoo_disk_reserve_bytes
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full, so it rejects writes. Free space."
          runbook: docs/operating/monitoring.md#galoodiskfull
      - alert: GalooCorruptionFound
        expr: galoo_damage_found_total > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} found corrupt data. Read its log before you restart it."
          runbook: docs/operating/monitoring.md#galoocorruptionfound
      - alert: GalooReplicasDiverged
        expr: max by (job) (galoo_replicas_diverged) > 0
        labels: {severity: critical}
        annotations:
          summary: "Replicas differ. Find the odd one with galoo checksum, and replace it."
          runbook: docs/operating/monitoring.md#galooreplicasdiverged
      - alert: GalooCompactionDebt
        expr: galoo_compaction_lagging == 1 or galoo_compaction_debt_bytes > 4 * 1024 ^ 3
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Compaction on {{ $labels.instance }} does not keep up. Add nodes or write less."
          runbook: docs/operating/monitoring.md#galoocompactiondebt
      - alert: GalooRetentionHeld
        expr: increase(galoo_retention_holds_total[30m]) > 0
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: "The retention of {{ $labels.game }} waits for an Iceberg table. Repair its publishing."
          runbook: docs/operating/monitoring.md#galooretentionheld

  - name: galoo-processing
    rules:
      - alert: GalooRollupLag
        expr: max by (job, game, rollup) (galoo_rollup_lag_events) > 10000000
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The rollup {{ $labels.rollup }} of {{ $labels.game }} lags. Check the log for failures."
          runbook: docs/operating/monitoring.md#galoorolluplag
      - alert: GalooPipeLag
        expr: max by (job, kind) (galoo_pipe_lag_seconds) > 900
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A {{ $labels.kind }} is over 15 minutes behind. Run galoo {{ $labels.kind }} list."
          runbook: docs/operating/monitoring.md#galoopipelag
      - alert: GalooPipeFailing
        expr: sum by (job, kind) (rate(galoo_pipe_failures_total[10m])) > 0
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: "A pipe keeps failing. Run galoo {{ $labels.kind }} list."
          runbook: docs/operating/monitoring.md#galoopipefailing
      - alert: GalooConsumerLag
        expr: max by (job, consumer_group, topic) (galoo_kafka_consumer_lag_records) > 100000
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.consumer_group }} lags on {{ $labels.topic }}. Check its consumers."
          runbook: docs/operating/monitoring.md#galooconsumerlag

  - name: galoo-clocks
    rules:
      # A node with a wrong clock differs from all its peers. Each of the others still agrees with one.
      - alert: GalooClockOffset
        expr: min by (job, instance) (abs(galoo_clock_peer_offset_seconds)) > 0.2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} is drifting. Check its time synchronization."
          runbook: docs/operating/monitoring.md#galooclockoffset
      - alert: GalooClockUntrusted
        expr: galoo_clock_trusted == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not trust its clock. Correct or confirm it."
          runbook: docs/operating/monitoring.md#galooclockuntrusted

  - name: galoo-security
    rules:
      - alert: GalooCertificateExpiring
        expr: galoo_certificate_expiry_timestamp_seconds - time() < 21 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires within 21 days. Renew it."
          runbook: docs/operating/monitoring.md#galoocertificateexpiring
      - alert: GalooLoginFailures
        expr: sum by (job) (rate(galoo_login_failures_total[5m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Logins keep failing. Find the client in the audit log."
          runbook: docs/operating/monitoring.md#galoologinfailures
      - alert: GalooAuditEntriesDropped
        expr: sum by (job) (increase(galoo_audit_entries_dropped_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "The audit log is incomplete. Keep the logs of the nodes."
          runbook: docs/operating/monitoring.md#galooauditentriesdropped

  - name: galoo-backups
    rules:
      # The limit is two intervals of the schedule, or a week without one.
      - alert: GalooBackupStale
        expr: |
          time() - max by (job) (galoo_backup_last_success_timestamp_seconds)
            > max by (job) (2 * galoo_backup_schedule_interval_seconds > 0
                            or galoo_backup_schedule_interval_seconds + 7 * 86400)
        for: 1h
        labels: {severity: critical}
        annotations:
          summary: "The newest backup is too old, or there is none. Run galoo backup status."
          runbook: docs/operating/monitoring.md#galoobackupstale
      - alert: GalooBackupFailing
        expr: max by (job) (galoo_backup_failures) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The last backup failed. Check its destination."
          runbook: docs/operating/monitoring.md#galoobackupfailing
      - alert: GalooBackupOmitsGames
        expr: max by (job) (galoo_backup_omitted_games) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The newest backup lacks unavailable games. Run galoo backup list."
          runbook: docs/operating/monitoring.md#galoobackupomitsgames
      - alert: GalooBackupArchiveStale
        expr: |
          time() - max by (job) (galoo_backup_archive_timestamp_seconds) > 900
          and max by (job) (galoo_backup_schedule_interval_seconds) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The log archive does not advance. Check the backup destination."
          runbook: docs/operating/monitoring.md#galoobackuparchivestale
      - alert: GalooBackupErasuresPending
        expr: max by (job) (galoo_backup_erasures_pending) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Erasures have not reached a backup repository. Make it writable."
          runbook: docs/operating/monitoring.md#galoobackuperasurespending
      - alert: GalooRetentionPaused
        expr: max by (job) (galoo_retention_paused_games) > 0
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: "Retention is still paused after a restore. Run galoo backup resume-retention."
          runbook: docs/operating/monitoring.md#galooretentionpaused
      - alert: GalooColdStorageFailing
        expr: |
          rate(galoo_cold_read_failures_total[10m]) + rate(galoo_cold_upload_failures_total[10m])
            + rate(galoo_cold_sweep_failures_total[10m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use cold storage. Check the object store."
          runbook: docs/operating/monitoring.md#galoocoldstoragefailing
