# Input for `promtool test rules`. In each case, after 11 minutes, the alert fires for the
# instances or clusters named "bad", and no other alert fires.
rule_files:
  - ../../../docs/monitoring/alerts.yml

tests:
  - name: RaftkvNoLeader
    interval: 1m
    input_series:
      - {series: 'raftkv_has_leader{instance="bad"}', values: '0x20'}
      - {series: 'raftkv_has_leader{instance="good"}', values: '1x20'}
      - {series: 'raftkv_has_leader{instance="loading"}', values: '0x20'}
      - {series: 'raftkv_loading{instance="loading"}', values: '1x20'}
    promql_expr_test:
      - expr: &firing count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="RaftkvNoLeader", instance="bad"}', value: 1}

  - name: RaftkvLeaderNotReady
    interval: 1m
    input_series:
      - {series: 'raftkv_ready{instance="bad"}', values: '0x20'}
      - {series: 'raftkv_role{instance="bad", role="leader"}', values: '1x20'}
      - {series: 'raftkv_ready{instance="good"}', values: '1x20'}
      - {series: 'raftkv_role{instance="good", role="leader"}', values: '1x20'}
      - {series: 'raftkv_ready{instance="follower"}', values: '0x20'}
      - {series: 'raftkv_role{instance="follower", role="leader"}', values: '0x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="RaftkvLeaderNotReady", instance="bad"}', value: 1}

  - name: RaftkvClusterAbsent
    interval: 1m
    input_series:
      - {series: 'raftkv_ready{job="pods", namespace="bad", pod="kv-0", instance="bad-0"}', values: '1x2 stale'}
      - {series: 'up{job="pods", namespace="bad", pod="kv-0", instance="bad-0"}', values: '1x2 stale'}
      - {series: 'raftkv_ready{job="pods", namespace="bad", pod="kv-1", instance="bad-1"}', values: '1x2 stale'}
      - {series: 'up{job="pods", namespace="bad", pod="kv-1", instance="bad-1"}', values: '1x2 stale'}
      - {series: 'raftkv_ready{job="pods", namespace="good", pod="kv-0", instance="good-0"}', values: '1x20'}
      - {series: 'raftkv_ready{job="pods", namespace="replaced", pod="kv-0", instance="old-ip"}', values: '1x2 stale'}
      - {series: 'raftkv_ready{job="pods", namespace="replaced", pod="kv-0", instance="new-ip"}', values: '_x4 1x16'}
      - {series: 'up{job="pods", namespace="other-service", pod="kv-0", instance="other-service-0"}', values: '1x2 stale'}
    promql_expr_test:
      - expr: &firing-by-cluster count by (alertname, namespace) (ALERTS{alertstate="firing"})
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="RaftkvClusterAbsent", namespace="bad"}', value: 1}
      - expr: *firing-by-cluster
        eval_time: 2m
        exp_samples: []

  - name: RaftkvNodeMissing
    interval: 1m
    input_series:
      - {series: 'raftkv_ready{job="pods", namespace="bad", pod="kv-0", instance="bad-0"}', values: '1x20'}
      - {series: 'raftkv_voters{job="pods", namespace="bad", pod="kv-0", instance="bad-0"}', values: '2x20'}
      - {series: 'raftkv_ready{job="pods", namespace="bad", pod="kv-1", instance="bad-1"}', values: '1x2 stale'}
      - {series: 'raftkv_ready{job="pods", namespace="replaced", pod="kv-0", instance="replaced-0"}', values: '1x20'}
      - {series: 'raftkv_voters{job="pods", namespace="replaced", pod="kv-0", instance="replaced-0"}', values: '2x20'}
      - {series: 'raftkv_ready{job="pods", namespace="replaced", pod="kv-1", instance="replaced-1"}', values: '1x2 stale'}
      - {series: 'raftkv_ready{job="pods", namespace="replaced", pod="kv-1", instance="new-ip"}', values: '_x4 1x16'}
    promql_expr_test:
      - expr: *firing-by-cluster
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="RaftkvNodeMissing", namespace="bad"}', value: 1}

  - name: RaftkvNodeDown
    interval: 1m
    input_series:
      - {series: 'up{instance="bad"}', values: '1 0x20'}
      - {series: 'raftkv_ready{instance="bad"}', values: '1 stale'}
      - {series: 'up{instance="good"}', values: '1x20'}
      - {series: 'raftkv_ready{instance="good"}', values: '1x20'}
      - {series: 'raftkv_voters{instance="good"}', values: '2x20'}
      - {series: 'up{instance="other-service"}', values: '0x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="RaftkvNodeDown", instance="bad"}', value: 1}

  - name: RaftkvPeerDown
    interval: 1m
    input_series:
      - {series: 'raftkv_peer_up{instance="bad", peer="B"}', values: '0x20'}
      - {series: 'raftkv_role{instance="bad", role="leader"}', values: '1x20'}
      - {series: 'raftkv_peer_up{instance="follower", peer="B"}', values: '0x20'}
      - {series: 'raftkv_role{instance="follower", role="leader"}', values: '0x20'}
      - {series: 'raftkv_peer_up{instance="good", peer="B"}', values: '1x20'}
      - {series: 'raftkv_role{instance="good", role="leader"}', values: '1x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="RaftkvPeerDown", instance="bad"}', value: 1}

  - name: RaftkvNotReady
    interval: 1m
    input_series:
      - {series: 'raftkv_ready{instance="bad"}', values: '0x20'}
      - {series: 'raftkv_has_leader{instance="bad"}', values: '1x20'}
      - {series: 'raftkv_diverged{instance="bad"}', values: '0x20'}
      - {series: 'raftkv_ready{instance="bad-loading"}', values: '0x20'}
      - {series: 'raftkv_loading{instance="bad-loading"}', values: '1x20'}
      - {series: 'raftkv_ready{instance="restarted"}', values: '1x7 0x2'}
      - {series: 'raftkv_has_leader{instance="restarted"}', values: '1x20'}
      - {series: 'raftkv_diverged{instance="restarted"}', values: '0x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="RaftkvNotReady", instance="bad"}', value: 1}
          - {labels: '{alertname="RaftkvNotReady", instance="bad-loading"}', value: 1}

  - name: RaftkvFrequentLeaderChanges
    interval: 1m
    input_series:
      - {series: 'raftkv_leader_changes_total{instance="bad"}', values: '0+1x20'}
      - {series: 'raftkv_leader_changes_total{instance="upgraded"}', values: '0+1x5 5x15'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="RaftkvFrequentLeaderChanges", instance="bad"}', value: 1}

  - name: RaftkvFollowerLagging
    interval: 1m
    input_series:
      - {series: 'raftkv_peer_lag_entries{instance="bad", peer="B"}', values: '20000x20'}
      - {series: 'raftkv_peer_up{instance="bad", peer="B"}', values: '1x20'}
      - {series: 'raftkv_peer_lag_entries{instance="good", peer="B"}', values: '500x20'}
      - {series: 'raftkv_peer_up{instance="good", peer="B"}', values: '1x20'}
      - {series: 'raftkv_peer_lag_entries{instance="peer-down", peer="B"}', values: '20000x20'}
      - {series: 'raftkv_peer_up{instance="peer-down", peer="B"}', values: '0x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="RaftkvFollowerLagging", instance="bad"}', value: 1}

  - name: RaftkvSlowFsync
    interval: 1m
    input_series:
      - {series: 'raftkv_fsync_duration_seconds_bucket{instance="bad", le="0.01"}', values: '0+80x20'}
      - {series: 'raftkv_fsync_duration_seconds_bucket{instance="bad", le="0.5"}', values: '0+80x20'}
      - {series: 'raftkv_fsync_duration_seconds_bucket{instance="bad", le="1"}', values: '0+100x20'}
      - {series: 'raftkv_fsync_duration_seconds_bucket{instance="bad", le="+Inf"}', values: '0+100x20'}
      - {series: 'raftkv_fsync_duration_seconds_bucket{instance="good", le="0.01"}', values: '0+95x20'}
      - {series: 'raftkv_fsync_duration_seconds_bucket{instance="good", le="0.5"}', values: '0+95x20'}
      - {series: 'raftkv_fsync_duration_seconds_bucket{instance="good", le="1"}', values: '0+100x20'}
      - {series: 'raftkv_fsync_duration_seconds_bucket{instance="good", le="+Inf"}', values: '0+100x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="RaftkvSlowFsync", instance="bad"}', value: 1}

  - name: RaftkvSlowCommits
    interval: 1m
    input_series:
      - {series: 'raftkv_commit_duration_seconds_bucket{instance="bad", le="0.01"}', values: '0+80x20'}
      - {series: 'raftkv_commit_duration_seconds_bucket{instance="bad", le="0.5"}', values: '0+80x20'}
      - {series: 'raftkv_commit_duration_seconds_bucket{instance="bad", le="1"}', values: '0+100x20'}
      - {series: 'raftkv_commit_duration_seconds_bucket{instance="bad", le="+Inf"}', values: '0+100x20'}
      - {series: 'raftkv_commit_duration_seconds_bucket{instance="good", le="0.01"}', values: '0+95x20'}
      - {series: 'raftkv_commit_duration_seconds_bucket{instance="good", le="0.5"}', values: '0+95x20'}
      - {series: 'raftkv_commit_duration_seconds_bucket{instance="good", le="1"}', values: '0+100x20'}
      - {series: 'raftkv_commit_duration_seconds_bucket{instance="good", le="+Inf"}', values: '0+100x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="RaftkvSlowCommits", instance="bad"}', value: 1}

  - name: RaftkvMemoryHigh
    interval: 1m
    input_series:
      - {series: 'raftkv_memory_used_bytes{instance="bad"}', values: '95x20'}
      - {series: 'raftkv_memory_limit_bytes{instance="bad"}', values: '100x20'}
      - {series: 'raftkv_memory_used_bytes{instance="good"}', values: '95x20'}
      - {series: 'raftkv_memory_limit_bytes{instance="good"}', values: '200x20'}
      - {series: 'raftkv_memory_used_bytes{instance="unlimited"}', values: '95x20'}
      - {series: 'raftkv_memory_limit_bytes{instance="unlimited"}', values: '0x20'}
      - {series: 'raftkv_memory_used_bytes{instance="full-cache"}', values: '99x20'}
      - {series: 'raftkv_memory_cache_bytes{instance="full-cache"}', values: '60x20'}
      - {series: 'raftkv_memory_limit_bytes{instance="full-cache"}', values: '100x20'}
      - {series: 'raftkv_memory_used_bytes{instance="bad-with-cache"}', values: '99x20'}
      - {series: 'raftkv_memory_cache_bytes{instance="bad-with-cache"}', values: '4x20'}
      - {series: 'raftkv_memory_limit_bytes{instance="bad-with-cache"}', values: '100x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="RaftkvMemoryHigh", instance="bad"}', value: 1}
          - {labels: '{alertname="RaftkvMemoryHigh", instance="bad-with-cache"}', value: 1}

  - name: RaftkvOutOfMemory
    interval: 1m
    input_series:
      - {series: 'raftkv_alarm{instance="bad", alarm="out_of_memory"}', values: '1x20'}
      - {series: 'raftkv_alarm{instance="good", alarm="out_of_memory"}', values: '0x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="RaftkvOutOfMemory", instance="bad"}', value: 1}

  - name: RaftkvDiskLow
    interval: 1m
    input_series:
      - {series: 'raftkv_disk_available_bytes{instance="bad"}', values: '9e9x20'}
      - {series: 'raftkv_disk_total_bytes{instance="bad"}', values: '100e9x20'}
      - {series: 'raftkv_memory_used_bytes{instance="bad"}', values: '0x20'}
      - {series: 'raftkv_disk_available_bytes{instance="bad-for-snapshot"}', values: '20e9x20'}
      - {series: 'raftkv_disk_total_bytes{instance="bad-for-snapshot"}', values: '100e9x20'}
      - {series: 'raftkv_memory_used_bytes{instance="bad-for-snapshot"}', values: '30e9x20'}
      - {series: 'raftkv_disk_available_bytes{instance="good"}', values: '20e9x20'}
      - {series: 'raftkv_disk_total_bytes{instance="good"}', values: '100e9x20'}
      - {series: 'raftkv_memory_used_bytes{instance="good"}', values: '10e9x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="RaftkvDiskLow", instance="bad"}', value: 1}
          - {labels: '{alertname="RaftkvDiskLow", instance="bad-for-snapshot"}', value: 1}

  - name: RaftkvDiverged
    interval: 1m
    input_series:
      - {series: 'raftkv_diverged{instance="bad"}', values: '1x20'}
      - {series: 'raftkv_alarm{instance="bad", alarm="diverged"}', values: '1x20'}
      - {series: 'raftkv_ready{instance="bad"}', values: '0x20'}
      - {series: 'raftkv_has_leader{instance="bad"}', values: '1x20'}
      - {series: 'raftkv_diverged{instance="good"}', values: '0x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="RaftkvDiverged", instance="bad"}', value: 1}

  - name: RaftkvClockSkew
    interval: 1m
    input_series:
      - {series: 'raftkv_clock_skew_seconds{instance="bad", peer="B"}', values: '-2x20'}
      - {series: 'raftkv_alarm{instance="bad", alarm="clock_skew"}', values: '1x20'}
      - {series: 'raftkv_clock_skew_seconds{instance="good", peer="B"}', values: '0.1x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="RaftkvClockSkew", instance="bad"}', value: 1}

  - name: RaftkvSnapshotFailed
    interval: 1m
    input_series:
      - {series: 'raftkv_snapshot_failures_total{instance="bad"}', values: '0x5 1x15'}
      - {series: 'raftkv_snapshot_failures_total{instance="failed-long-ago"}', values: '3x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="RaftkvSnapshotFailed", instance="bad"}', value: 1}

  - name: RaftkvBackupFailed
    interval: 1m
    input_series:
      - {series: 'raftkv_alarm{instance="bad", alarm="backup_failed"}', values: '1x20'}
      - {series: 'raftkv_alarm{instance="retried", alarm="backup_failed"}', values: '0x7 1x2'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="RaftkvBackupFailed", instance="bad"}', value: 1}

  - name: RaftkvArchiveLagging
    interval: 1m
    input_series:
      - {series: 'raftkv_archive_lag_seconds{instance="bad"}', values: '0+60x20'}
      - {series: 'raftkv_archive_lag_seconds{instance="good"}', values: '1x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="RaftkvArchiveLagging", instance="bad"}', value: 1}

  - name: RaftkvStandbyLagging
    interval: 1m
    input_series:
      - {series: 'raftkv_standby_lag_seconds{instance="bad", member="D"}', values: '0+60x20'}
      - {series: 'raftkv_standby_lag_seconds{instance="bad", member="E"}', values: '0+60x20'}
      - {series: 'raftkv_standby_lag_seconds{instance="good", member="D"}', values: '1x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="RaftkvStandbyLagging", instance="bad"}', value: 1}

  - name: RaftkvBackupOld
    interval: 1m
    input_series:
      - {series: 'raftkv_last_backup_timestamp_seconds{instance="bad", cluster="a"}', values: '-100000x2 stale'}
      - {series: 'raftkv_last_backup_timestamp_seconds{instance="superseded", cluster="b"}', values: '-100000x20'}
      - {series: 'raftkv_last_backup_timestamp_seconds{instance="good", cluster="b"}', values: '-86400x20'}
      - {series: 'raftkv_last_backup_timestamp_seconds{job="pods", namespace="kv", pod="kv-0", instance="superseded-pod"}', values: '-100000x20'}
      - {series: 'raftkv_last_backup_timestamp_seconds{job="pods", namespace="kv", pod="kv-1", instance="replaced-pod"}', values: '-100000x2 stale'}
      - {series: 'raftkv_last_backup_timestamp_seconds{job="pods", namespace="kv", pod="kv-1", instance="good-pod"}', values: '_x4 0x16'}
      - {series: 'raftkv_last_backup_timestamp_seconds{job="pods", namespace="other", pod="kv-0", instance="bad-pod"}', values: '-100000x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="RaftkvBackupOld", instance="bad"}', value: 1}
          - {labels: '{alertname="RaftkvBackupOld", instance="bad-pod"}', value: 1}

  - name: RaftkvCertificateExpiring
    interval: 1m
    input_series:
      - {series: 'raftkv_certificate_expiry_timestamp_seconds{instance="bad"}', values: '1000000x20'}
      - {series: 'raftkv_certificate_expiry_timestamp_seconds{instance="good"}', values: '2000000x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="RaftkvCertificateExpiring", instance="bad"}', value: 1}

  - name: RaftkvAlarm
    interval: 1m
    input_series:
      - {series: 'raftkv_alarm{instance="bad", alarm="digest_mismatch"}', values: '1x20'}
      - {series: 'raftkv_alarm{instance="good", alarm="digest_mismatch"}', values: '0x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="RaftkvAlarm", instance="bad"}', value: 1}

  - name: RaftkvProxyDown
    interval: 1m
    input_series:
      - {series: 'up{instance="bad"}', values: '1 0x19'}
      - {series: 'raftkv_proxy_ready{instance="bad"}', values: '1 stale'}
      - {series: 'up{instance="good"}', values: '1x20'}
      - {series: 'raftkv_proxy_ready{instance="good"}', values: '1x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="RaftkvProxyDown", instance="bad"}', value: 1}

  - name: RaftkvProxyNotReady
    interval: 1m
    input_series:
      - {series: 'raftkv_proxy_ready{instance="bad"}', values: '0x20'}
      - {series: 'raftkv_proxy_ready{instance="good"}', values: '1x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="RaftkvProxyNotReady", instance="bad"}', value: 1}

  - name: RaftkvProxyMissesNode
    interval: 1m
    input_series:
      - {series: 'raftkv_proxy_serving_nodes{instance="bad"}', values: '2x20'}
      - {series: 'raftkv_proxy_members{instance="bad"}', values: '3x20'}
      - {series: 'raftkv_proxy_ready{instance="bad"}', values: '1x20'}
      - {series: 'raftkv_proxy_serving_nodes{instance="good"}', values: '3x20'}
      - {series: 'raftkv_proxy_members{instance="good"}', values: '3x20'}
      - {series: 'raftkv_proxy_ready{instance="good"}', values: '1x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="RaftkvProxyMissesNode", instance="bad"}', value: 1}

  - name: RaftkvProxyClientsHigh
    interval: 1m
    input_series:
      - {series: 'raftkv_proxy_clients{instance="bad"}', values: '95x20'}
      - {series: 'raftkv_proxy_max_clients{instance="bad"}', values: '100x20'}
      - {series: 'raftkv_proxy_clients{instance="good"}', values: '50x20'}
      - {series: 'raftkv_proxy_max_clients{instance="good"}', values: '100x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="RaftkvProxyClientsHigh", instance="bad"}', value: 1}

  - name: RaftkvProxyDisconnects
    interval: 1m
    input_series:
      - {series: 'raftkv_proxy_disconnected_total{instance="bad"}', values: '0x8 1x11'}
      - {series: 'raftkv_proxy_disconnected_total{instance="good"}', values: '5x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="RaftkvProxyDisconnects", instance="bad"}', value: 1}

  - name: RaftkvProxyLookupsFail
    interval: 1m
    input_series:
      - {series: 'raftkv_proxy_failed_lookups_total{instance="bad"}', values: '0+12x20'}
      - {series: 'raftkv_proxy_failed_lookups_total{instance="good"}', values: '0 1x19'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="RaftkvProxyLookupsFail", instance="bad"}', value: 1}
