# Run with: promtool test rules alerts.test.yml
# Each test checks the times at which an alert must stay quiet, and one at which it must fire.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="galoo",instance="a"}', values: 1 0 1 1 0x9}
      - {series: 'up{job="galoo",instance="b"}', values: 1x12}
      - {series: 'up{job="other",instance="c"}', values: 0x12}
    alert_rule_test:
      - {alertname: GalooNodeDown, eval_time: 1m, exp_alerts: []}
      - {alertname: GalooNodeDown, eval_time: 3m, exp_alerts: []}
      - alertname: GalooNodeDown
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, job: galoo, instance: a}
            exp_annotations:
              summary: a cannot be scraped. Check that it runs.
              runbook: docs/operating/monitoring.md#galoonodedown

  - interval: 1m
    input_series:
      - {series: 'up{job="galoo",instance="a"}', values: 0x12}
      - {series: 'up{job="galoo",instance="b"}', values: 1x5 0x6}
    alert_rule_test:
      - {alertname: GalooClusterDown, eval_time: 5m, exp_alerts: []}
      - alertname: GalooClusterDown
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: critical, job: galoo}
            exp_annotations:
              summary: No node can be scraped. Check the nodes and the scrape credentials.
              runbook: docs/operating/monitoring.md#galooclusterdown

  - interval: 1m
    input_series:
      - {series: 'galoo_start_time_seconds{job="galoo",instance="a"}', values: 1 1 100 100 200 200 300 300}
    alert_rule_test:
      - {alertname: GalooNodeRestarting, eval_time: 5m, exp_alerts: []}
      - alertname: GalooNodeRestarting
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, job: galoo, instance: a}
            exp_annotations:
              summary: a keeps restarting. Read the end of its log.
              runbook: docs/operating/monitoring.md#galoonoderestarting

  - interval: 1m
    input_series:
      - {series: 'galoo_meta_leader{job="galoo",instance="a"}', values: 1 0 0 0 0x6}
      - {series: 'galoo_meta_leader{job="galoo",instance="b"}', values: 0 0 1 1 0x6}
    alert_rule_test:
      - {alertname: GalooNoMetaLeader, eval_time: 1m, exp_alerts: []}
      - {alertname: GalooNoMetaLeader, eval_time: 3m, exp_alerts: []}
      - alertname: GalooNoMetaLeader
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: critical, job: galoo}
            exp_annotations:
              summary: The meta group has no leader. Start the stopped nodes.
              runbook: docs/operating/monitoring.md#galoonometaleader

  - interval: 1m
    input_series:
      - {series: 'galoo_shards_unavailable{job="galoo",instance="a",game="rpg"}', values: 0 2 0 0 2x6}
      - {series: 'galoo_shards_unavailable{job="galoo",instance="b",game="rpg"}', values: 0x10}
    alert_rule_test:
      - {alertname: GalooShardsUnavailable, eval_time: 1m, exp_alerts: []}
      - {alertname: GalooShardsUnavailable, eval_time: 3m, exp_alerts: []}
      - alertname: GalooShardsUnavailable
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: critical, job: galoo, game: rpg}
            exp_annotations:
              summary: Shards of rpg have no quorum or no leader. Start the stopped nodes.
              runbook: docs/operating/monitoring.md#galooshardsunavailable

  - interval: 1m
    input_series:
      - {series: 'galoo_shards_under_replicated{job="galoo",instance="a",game="rpg"}', values: 0 4x30}
    alert_rule_test:
      - {alertname: GalooShardsUnderReplicated, eval_time: 0m, exp_alerts: []}
      - {alertname: GalooShardsUnderReplicated, eval_time: 10m, exp_alerts: []}
      - alertname: GalooShardsUnderReplicated
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: galoo}
            exp_annotations:
              summary: Shards have an unreachable replica. Restore or replace its node.
              runbook: docs/operating/monitoring.md#galooshardsunderreplicated

  - interval: 1m
    input_series:
      - {series: 'galoo_replication_lag_entries{job="galoo",instance="a",peer="n2"}', values: 50x14 20000x20}
      - {series: 'galoo_peer_up{job="galoo",instance="a",peer="n2"}', values: 1x35}
      - {series: 'galoo_replication_lag_entries{job="galoo",instance="a",peer="n3"}', values: 90000x35}
      - {series: 'galoo_peer_up{job="galoo",instance="a",peer="n3"}', values: 0x35}
    alert_rule_test:
      - {alertname: GalooReplicationLag, eval_time: 14m, exp_alerts: []}
      - alertname: GalooReplicationLag
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: galoo, peer: n2}
            exp_annotations:
              summary: n2 lags behind its leaders. Check its disk and network.
              runbook: docs/operating/monitoring.md#galooreplicationlag

  - interval: 1m
    input_series:
      - {series: 'galoo_failed_replicas{job="galoo",instance="a"}', values: 0 0 1 1}
    alert_rule_test:
      - {alertname: GalooReplicaFailed, eval_time: 1m, exp_alerts: []}
      - alertname: GalooReplicaFailed
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: galoo, instance: a}
            exp_annotations:
              summary: A replica on a cannot apply its log. Run galoo status there.
              runbook: docs/operating/monitoring.md#galooreplicafailed

  - interval: 1m
    input_series:
      - {series: 'galoo_requests_total{job="galoo",instance="a",protocol="grpc",outcome="ok"}', values: 0+1000x40}
      - {series: 'galoo_requests_total{job="galoo",instance="a",protocol="grpc",outcome="rejected"}', values: 0+500x40}
      - series: 'galoo_requests_total{job="galoo",instance="a",protocol="grpc",outcome="error"}'
        values: 0+5x20 200+100x19
      - {series: 'galoo_requests_total{job="galoo",instance="a",protocol="redis",outcome="error"}', values: 0+1x40}
    alert_rule_test:
      - {alertname: GalooRequestErrors, eval_time: 20m, exp_alerts: []}
      - alertname: GalooRequestErrors
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: critical, job: galoo, protocol: grpc}
            exp_annotations:
              summary: Over 1% of grpc requests fail. Run galoo status --check.
              runbook: docs/operating/monitoring.md#galoorequesterrors

  - interval: 1m
    input_series:
      - series: 'galoo_request_duration_seconds_bucket{job="galoo",instance="a",protocol="kafka",call="produce",le="0.1"}'
        values: 0+100x20 2000x20
      - series: 'galoo_request_duration_seconds_bucket{job="galoo",instance="a",protocol="kafka",call="produce",le="1"}'
        values: 0+100x40
      - series: 'galoo_request_duration_seconds_bucket{job="galoo",instance="a",protocol="kafka",call="produce",le="+Inf"}'
        values: 0+100x40
      - series: 'galoo_request_duration_seconds_bucket{job="galoo",instance="a",protocol="kafka",call="fetch",le="0.1"}'
        values: 0x40
      - series: 'galoo_request_duration_seconds_bucket{job="galoo",instance="a",protocol="kafka",call="fetch",le="1"}'
        values: 0+100x40
      - series: 'galoo_request_duration_seconds_bucket{job="galoo",instance="a",protocol="kafka",call="fetch",le="+Inf"}'
        values: 0+100x40
    alert_rule_test:
      - {alertname: GalooRequestsSlow, eval_time: 20m, exp_alerts: []}
      - alertname: GalooRequestsSlow
        eval_time: 38m
        exp_alerts:
          - exp_labels: {severity: warning, job: galoo, protocol: kafka, call: produce}
            exp_annotations:
              summary: The p99 of kafka produce is over 0.5 s. Check disks and load.
              runbook: docs/operating/monitoring.md#galoorequestsslow

  - interval: 1m
    input_series:
      - {series: 'galoo_refused_total{job="galoo",instance="a",reason="stall"}', values: 0 9x9 20+10x15}
    alert_rule_test:
      - {alertname: GalooWritesRejected, eval_time: 2m, exp_alerts: []}
      - {alertname: GalooWritesRejected, eval_time: 9m, exp_alerts: []}
      - alertname: GalooWritesRejected
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, job: galoo, instance: a, reason: stall}
            exp_annotations:
              summary: a rejects writes (stall). Add capacity or write less.
              runbook: docs/operating/monitoring.md#galoowritesrejected

  - interval: 1m
    input_series:
      - {series: 'galoo_disk_free_bytes{job="galoo",instance="a"}', values: 150x100}
      - {series: 'galoo_disk_reserve_bytes{job="galoo",instance="a"}', values: 10x100}
      - {series: 'galoo_disk_size_bytes{job="galoo",instance="a"}', values: 1000x100}
    alert_rule_test:
      - {alertname: GalooDiskFilling, eval_time: 20m, exp_alerts: []}
      - alertname: GalooDiskFilling
        eval_time: 40m
        exp_alerts:
          - exp_labels: {severity: warning, job: galoo, instance: a}
            exp_annotations:
              summary: The disk of a is filling up. Add space or shorten retention.
              runbook: docs/operating/monitoring.md#galoodiskfilling

  - interval: 1m
    input_series:
      - {series: 'galoo_disk_free_bytes{job="galoo",instance="a"}', values: 400x50 398-2x49}
      - {series: 'galoo_disk_reserve_bytes{job="galoo",instance="a"}', values: 10x100}
      - {series: 'galoo_disk_size_bytes{job="galoo",instance="a"}', values: 1000x100}
    alert_rule_test:
      - {alertname: GalooDiskFilling, eval_time: 50m, exp_alerts: []}
      - alertname: GalooDiskFilling
        eval_time: 100m
        exp_alerts:
          - exp_labels: {severity: warning, job: galoo, instance: a}
            exp_annotations:
              summary: The disk of a is filling up. Add space or shorten retention.
              runbook: docs/operating/monitoring.md#galoodiskfilling

  - interval: 1m
    input_series:
      - {series: 'galoo_disk_free_bytes{job="galoo",instance="a"}', values: 11x5 9x5}
      - {series: 'galoo_disk_reserve_bytes{job="galoo",instance="a"}', values: 10x100}
      - {series: 'galoo_disk_size_bytes{job="galoo",instance="a"}', values: 1000x100}
    alert_rule_test:
      - {alertname: GalooDiskFull, eval_time: 5m, exp_alerts: []}
      - alertname: GalooDiskFull
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: critical, job: galoo, instance: a}
            exp_annotations:
              summary: The disk of a is full, so it rejects writes. Free space.
              runbook: docs/operating/monitoring.md#galoodiskfull

  - interval: 1m
    input_series:
      - {series: 'galoo_damage_found_total{job="galoo",instance="a"}', values: 0 0 1 1}
    alert_rule_test:
      - {alertname: GalooCorruptionFound, eval_time: 1m, exp_alerts: []}
      - alertname: GalooCorruptionFound
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: galoo, instance: a}
            exp_annotations:
              summary: a found corrupt data. Read its log before you restart it.
              runbook: docs/operating/monitoring.md#galoocorruptionfound

  - interval: 1m
    input_series:
      - {series: 'galoo_replicas_diverged{job="galoo",instance="a"}', values: 0 0 1 1}
    alert_rule_test:
      - {alertname: GalooReplicasDiverged, eval_time: 1m, exp_alerts: []}
      - alertname: GalooReplicasDiverged
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: galoo}
            exp_annotations:
              summary: Replicas differ. Find the odd one with galoo checksum, and replace it.
              runbook: docs/operating/monitoring.md#galooreplicasdiverged

  - interval: 1m
    input_series:
      - {series: 'galoo_compaction_debt_bytes{job="galoo",instance="a"}', values: 1000000000x40 5000000000x40}
      - {series: 'galoo_compaction_lagging{job="galoo",instance="b"}', values: 0x10 1x15 0x60}
    alert_rule_test:
      - {alertname: GalooCompactionDebt, eval_time: 15m, exp_alerts: []}
      - alertname: GalooCompactionDebt
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: galoo, instance: b}
            exp_annotations:
              summary: Compaction on b does not keep up. Add nodes or write less.
              runbook: docs/operating/monitoring.md#galoocompactiondebt
      - {alertname: GalooCompactionDebt, eval_time: 45m, exp_alerts: []}
      - alertname: GalooCompactionDebt
        eval_time: 75m
        exp_alerts:
          - exp_labels: {severity: warning, job: galoo, instance: a}
            exp_annotations:
              summary: Compaction on a does not keep up. Add nodes or write less.
              runbook: docs/operating/monitoring.md#galoocompactiondebt

  - interval: 5m
    input_series:
      - {series: 'galoo_retention_holds_total{job="galoo",instance="a",game="rpg"}', values: 1 2x40 3+1x40}
    alert_rule_test:
      - {alertname: GalooRetentionHeld, eval_time: 30m, exp_alerts: []}
      - {alertname: GalooRetentionHeld, eval_time: 200m, exp_alerts: []}
      - alertname: GalooRetentionHeld
        eval_time: 350m
        exp_alerts:
          - exp_labels: {severity: warning, job: galoo, instance: a, game: rpg}
            exp_annotations:
              summary: The retention of rpg waits for an Iceberg table. Repair its publishing.
              runbook: docs/operating/monitoring.md#galooretentionheld

  - interval: 1m
    input_series:
      - series: 'galoo_rollup_lag_events{job="galoo",instance="a",game="rpg",rollup="hourly"}'
        values: 500000x40 20000000x40
    alert_rule_test:
      - {alertname: GalooRollupLag, eval_time: 40m, exp_alerts: []}
      - {alertname: GalooRollupLag, eval_time: 60m, exp_alerts: []}
      - alertname: GalooRollupLag
        eval_time: 75m
        exp_alerts:
          - exp_labels: {severity: warning, job: galoo, game: rpg, rollup: hourly}
            exp_annotations:
              summary: The rollup hourly of rpg lags. Check the log for failures.
              runbook: docs/operating/monitoring.md#galoorolluplag

  - interval: 1m
    input_series:
      - {series: 'galoo_pipe_lag_seconds{job="galoo",instance="a",kind="sink"}', values: 0+60x30}
      - {series: 'galoo_pipe_lag_seconds{job="galoo",instance="a",kind="source"}', values: 1x30}
    alert_rule_test:
      - {alertname: GalooPipeLag, eval_time: 15m, exp_alerts: []}
      - alertname: GalooPipeLag
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: galoo, kind: sink}
            exp_annotations:
              summary: A sink is over 15 minutes behind. Run galoo sink list.
              runbook: docs/operating/monitoring.md#galoopipelag

  - interval: 1m
    input_series:
      - {series: 'galoo_pipe_failures_total{job="galoo",instance="a",kind="sink"}', values: 0 3x29 4+1x40}
    alert_rule_test:
      - {alertname: GalooPipeFailing, eval_time: 5m, exp_alerts: []}
      - {alertname: GalooPipeFailing, eval_time: 30m, exp_alerts: []}
      - alertname: GalooPipeFailing
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, job: galoo, kind: sink}
            exp_annotations:
              summary: A pipe keeps failing. Run galoo sink list.
              runbook: docs/operating/monitoring.md#galoopipefailing

  - interval: 1m
    input_series:
      - series: 'galoo_kafka_consumer_lag_records{job="galoo",instance="a",consumer_group="billing",topic="sales"}'
        values: 0+5000x50
    alert_rule_test:
      - {alertname: GalooConsumerLag, eval_time: 20m, exp_alerts: []}
      - {alertname: GalooConsumerLag, eval_time: 30m, exp_alerts: []}
      - alertname: GalooConsumerLag
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning, job: galoo, consumer_group: billing, topic: sales}
            exp_annotations:
              summary: billing lags on sales. Check its consumers.
              runbook: docs/operating/monitoring.md#galooconsumerlag

  - interval: 1m
    input_series:
      - {series: 'galoo_clock_peer_offset_seconds{job="galoo",instance="a",peer="n2"}', values: 0x15 -0.5x15}
      - {series: 'galoo_clock_peer_offset_seconds{job="galoo",instance="a",peer="n3"}', values: 0x15 -0.5x15}
      - {series: 'galoo_clock_peer_offset_seconds{job="galoo",instance="b",peer="n1"}', values: 0x15 0.5x15}
      - {series: 'galoo_clock_peer_offset_seconds{job="galoo",instance="b",peer="n3"}', values: 0.001x31}
    alert_rule_test:
      - {alertname: GalooClockOffset, eval_time: 15m, exp_alerts: []}
      - alertname: GalooClockOffset
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, job: galoo, instance: a}
            exp_annotations:
              summary: The clock of a is drifting. Check its time synchronization.
              runbook: docs/operating/monitoring.md#galooclockoffset

  - interval: 1m
    input_series:
      - {series: 'galoo_clock_trusted{job="galoo",instance="a"}', values: 1x5 0x5}
    alert_rule_test:
      - {alertname: GalooClockUntrusted, eval_time: 5m, exp_alerts: []}
      - {alertname: GalooClockUntrusted, eval_time: 6m, exp_alerts: []}
      - alertname: GalooClockUntrusted
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, job: galoo, instance: a}
            exp_annotations:
              summary: a does not trust its clock. Correct or confirm it.
              runbook: docs/operating/monitoring.md#galooclockuntrusted

  - interval: 1m
    input_series:
      - series: 'galoo_certificate_expiry_timestamp_seconds{job="galoo",instance="a",certificate="node"}'
        values: 1814700x10
      - series: 'galoo_certificate_expiry_timestamp_seconds{job="galoo",instance="a",certificate="ca"}'
        values: 90000000x10
    alert_rule_test:
      - {alertname: GalooCertificateExpiring, eval_time: 4m, exp_alerts: []}
      - alertname: GalooCertificateExpiring
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, job: galoo, instance: a, certificate: node}
            exp_annotations:
              summary: The node certificate of a expires within 21 days. Renew it.
              runbook: docs/operating/monitoring.md#galoocertificateexpiring

  - interval: 1m
    input_series:
      - {series: 'galoo_login_failures_total{job="galoo",instance="a"}', values: 0+5x20 400+300x20}
    alert_rule_test:
      - {alertname: GalooLoginFailures, eval_time: 20m, exp_alerts: []}
      - alertname: GalooLoginFailures
        eval_time: 38m
        exp_alerts:
          - exp_labels: {severity: warning, job: galoo}
            exp_annotations:
              summary: Logins keep failing. Find the client in the audit log.
              runbook: docs/operating/monitoring.md#galoologinfailures

  - interval: 1m
    input_series:
      - {series: 'galoo_audit_entries_dropped_total{job="galoo",instance="a"}', values: 0x5 3x30}
    alert_rule_test:
      - {alertname: GalooAuditEntriesDropped, eval_time: 5m, exp_alerts: []}
      - {alertname: GalooAuditEntriesDropped, eval_time: 30m, exp_alerts: []}
      - alertname: GalooAuditEntriesDropped
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, job: galoo}
            exp_annotations:
              summary: The audit log is incomplete. Keep the logs of the nodes.
              runbook: docs/operating/monitoring.md#galooauditentriesdropped

  - interval: 5m
    input_series:
      - {series: 'galoo_backup_last_success_timestamp_seconds{job="galoo",instance="a"}', values: 1x11 3600x60}
      - {series: 'galoo_backup_schedule_interval_seconds{job="galoo",instance="a"}', values: 3600x72}
    alert_rule_test:
      - {alertname: GalooBackupStale, eval_time: 115m, exp_alerts: []}
      - {alertname: GalooBackupStale, eval_time: 200m, exp_alerts: []}
      - alertname: GalooBackupStale
        eval_time: 250m
        exp_alerts:
          - exp_labels: {severity: critical, job: galoo}
            exp_annotations:
              summary: The newest backup is too old, or there is none. Run galoo backup status.
              runbook: docs/operating/monitoring.md#galoobackupstale

  - interval: 1m
    input_series:
      - {series: 'galoo_backup_failures{job="galoo",instance="a"}', values: 1x5 0x5 2x40}
    alert_rule_test:
      - {alertname: GalooBackupFailing, eval_time: 5m, exp_alerts: []}
      - {alertname: GalooBackupFailing, eval_time: 30m, exp_alerts: []}
      - alertname: GalooBackupFailing
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning, job: galoo}
            exp_annotations:
              summary: The last backup failed. Check its destination.
              runbook: docs/operating/monitoring.md#galoobackupfailing

  - interval: 1m
    input_series:
      - {series: 'galoo_backup_omitted_games{job="galoo",instance="a"}', values: 1x5 0x5 2x40}
    alert_rule_test:
      - {alertname: GalooBackupOmitsGames, eval_time: 5m, exp_alerts: []}
      - {alertname: GalooBackupOmitsGames, eval_time: 30m, exp_alerts: []}
      - alertname: GalooBackupOmitsGames
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning, job: galoo}
            exp_annotations:
              summary: The newest backup lacks unavailable games. Run galoo backup list.
              runbook: docs/operating/monitoring.md#galoobackupomitsgames

  - interval: 1m
    input_series:
      - {series: 'galoo_backup_archive_timestamp_seconds{job="galoo",instance="a"}', values: 0+60x60 3600x60}
      - {series: 'galoo_backup_archive_timestamp_seconds{job="galoo",instance="b"}', values: 0x120}
      - {series: 'galoo_backup_schedule_interval_seconds{job="galoo",instance="a"}', values: 3600x120}
      - {series: 'galoo_backup_archive_timestamp_seconds{job="unscheduled"}', values: 0x120}
      - {series: 'galoo_backup_schedule_interval_seconds{job="unscheduled"}', values: 0x120}
    alert_rule_test:
      - {alertname: GalooBackupArchiveStale, eval_time: 60m, exp_alerts: []}
      - alertname: GalooBackupArchiveStale
        eval_time: 115m
        exp_alerts:
          - exp_labels: {severity: warning, job: galoo}
            exp_annotations:
              summary: The log archive does not advance. Check the backup destination.
              runbook: docs/operating/monitoring.md#galoobackuparchivestale

  - interval: 1m
    input_series:
      - {series: 'galoo_backup_erasures_pending{job="galoo",instance="a"}', values: 1x5 0x5 1x70}
    alert_rule_test:
      - {alertname: GalooBackupErasuresPending, eval_time: 5m, exp_alerts: []}
      - {alertname: GalooBackupErasuresPending, eval_time: 60m, exp_alerts: []}
      - alertname: GalooBackupErasuresPending
        eval_time: 75m
        exp_alerts:
          - exp_labels: {severity: warning, job: galoo}
            exp_annotations:
              summary: Erasures have not reached a backup repository. Make it writable.
              runbook: docs/operating/monitoring.md#galoobackuperasurespending

  - interval: 5m
    input_series:
      - {series: 'galoo_retention_paused_games{job="galoo",instance="a"}', values: 1x80}
    alert_rule_test:
      - {alertname: GalooRetentionPaused, eval_time: 300m, exp_alerts: []}
      - alertname: GalooRetentionPaused
        eval_time: 370m
        exp_alerts:
          - exp_labels: {severity: warning, job: galoo}
            exp_annotations:
              summary: Retention is still paused after a restore. Run galoo backup resume-retention.
              runbook: docs/operating/monitoring.md#galooretentionpaused

  - interval: 1m
    input_series:
      - {series: 'galoo_cold_read_failures_total{job="galoo",instance="a"}', values: 0 1x60}
      - {series: 'galoo_cold_upload_failures_total{job="galoo",instance="a"}', values: 0x30 1+1x30}
      - {series: 'galoo_cold_sweep_failures_total{job="galoo",instance="a"}', values: 0x60}
    alert_rule_test:
      - {alertname: GalooColdStorageFailing, eval_time: 5m, exp_alerts: []}
      - {alertname: GalooColdStorageFailing, eval_time: 30m, exp_alerts: []}
      - alertname: GalooColdStorageFailing
        eval_time: 55m
        exp_alerts:
          - exp_labels: {severity: warning, job: galoo, instance: a}
            exp_annotations:
              summary: a cannot use cold storage. Check the object store.
              runbook: docs/operating/monitoring.md#galoocoldstoragefailing
