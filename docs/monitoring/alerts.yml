# Prometheus alert rules for raftkv. docs/reference/alarms.md says what to do about each alert.
#
# The rules work with any job name. Targets with the same `job`, `cluster` and `namespace` labels
# count as one cluster; their other labels, such as `pod`, may differ and change. An alert about
# one node carries that node's target labels.
groups:
  - name: raftkv-availability
    rules:
      - alert: RaftkvNoLeader
        expr: raftkv_has_leader == 0 unless raftkv_loading == 1
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} knows no leader"
          description: Check that a majority of voters runs and can reach each other's gRPC ports.

      - alert: RaftkvLeaderNotReady
        expr: raftkv_ready == 0 and ignoring (role) raftkv_role{role="leader"} == 1
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: "The leader {{ $labels.instance }} cannot serve"
          description: Its /readyz has the reason, such as full or hung disks on a majority of voters.

      # Targets that leave service discovery have no `up` series, so no other rule sees them.
      - alert: RaftkvClusterAbsent
        expr: >-
          group by (job, cluster, namespace) (last_over_time(raftkv_ready[1d]))
          unless group by (job, cluster, namespace) (raftkv_ready)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No node of a cluster in the job {{ $labels.job }} can be scraped"
          description: All nodes are down or have left service discovery. Silence this for a deleted cluster.

      # Counts targets, because a replaced pod returns with other labels. RaftkvNodeDown covers
      # the targets in the second operand.
      - alert: RaftkvNodeMissing
        expr: >-
          count by (job, cluster, namespace) (raftkv_ready or (up == 0 and last_over_time(raftkv_ready[1d])))
          < min by (job, cluster, namespace) (raftkv_voters > 0)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A cluster in the job {{ $labels.job }} has more voters than its {{ $value }} targets"
          description: A node has left service discovery, or was never scraped. No other alert covers it.

      # The second operand selects the targets that have served raftkv metrics within a day.
      - alert: RaftkvNodeDown
        expr: up == 0 and last_over_time(raftkv_ready[1d])
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          description: The node is down, or rejects the credentials. The targets page shows the error.

      - alert: RaftkvPeerDown
        expr: raftkv_peer_up == 0 and ignoring (peer, role) raftkv_role{role="leader"} == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The leader {{ $labels.instance }} cannot reach {{ $labels.peer }}"
          description: The cluster may tolerate one failure less. Start or replace that node.

      - alert: RaftkvNotReady
        expr: >-
          raftkv_ready == 0 and (raftkv_has_leader == 1 or raftkv_loading == 1)
          unless raftkv_diverged == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is not ready"
          description: The node is still loading, joining or recovering. Read its /readyz and its log.

      # A rolling restart of five nodes changes the leader up to five times.
      - alert: RaftkvFrequentLeaderChanges
        expr: increase(raftkv_leader_changes_total[15m]) > 6
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} saw {{ $value | printf "%.0f" }} leader changes in 15 minutes'
          description: The logs say why each election began. Look for CPU starvation or a slow network.

      - alert: RaftkvFollowerLagging
        expr: raftkv_peer_lag_entries > 10000 and raftkv_peer_up == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.peer }} is {{ $value | humanize }} entries behind {{ $labels.instance }}"
          description: Check the follower's disk, CPU and network.

  - name: raftkv-resources
    rules:
      - alert: RaftkvSlowFsync
        expr: histogram_quantile(0.9, rate(raftkv_fsync_duration_seconds_bucket[5m])) > 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A tenth of log syncs on {{ $labels.instance }} take over {{ $value | humanizeDuration }}"
          description: The disk is overloaded, throttled or failing. Run raftkv cluster top to see who writes the most.

      - alert: RaftkvSlowCommits
        expr: histogram_quantile(0.9, rate(raftkv_commit_duration_seconds_bucket[5m])) > 0.25
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A tenth of commits on {{ $labels.instance }} take over {{ $value | humanizeDuration }}"
          description: Run raftkv cluster top to see the load and the slow commands. Check the disks of a majority, and the network between nodes.

      # A full cache is healthy. A node of an older release reports no cache.
      - alert: RaftkvMemoryHigh
        expr: >-
          (raftkv_memory_used_bytes - raftkv_memory_cache_bytes or raftkv_memory_used_bytes)
          / (raftkv_memory_limit_bytes > 0) > 0.9
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The data that {{ $labels.instance }} cannot evict uses {{ $value | humanizePercentage }} of maxmemory"
          description: Run raftkv cluster top to see what fills the memory. Delete keys, raise maxmemory, or declare a cache with cache-prefixes or cache-databases.

      - alert: RaftkvOutOfMemory
        expr: raftkv_alarm{alarm="out_of_memory"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The data that {{ $labels.instance }} cannot evict exceeds maxmemory"
          description: Writes that add data are refused. Run raftkv cluster top to see what fills the memory. Delete keys or raise maxmemory.

      # Under a tenth of the disk is free, or too little for a log segment and a new snapshot.
      - alert: RaftkvDiskLow
        expr: >-
          raftkv_disk_available_bytes < raftkv_disk_total_bytes / 10
          or raftkv_disk_available_bytes < raftkv_memory_used_bytes + 128 * 1024 * 1024
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of disk space left"
          description: A node with a full disk cannot store writes. Free space or enlarge the volume.

  - name: raftkv-integrity
    rules:
      - alert: RaftkvDiverged
        expr: raftkv_diverged == 1
        labels:
          severity: critical
        annotations:
          summary: "The data on {{ $labels.instance }} differs from the majority's"
          description: Stop the node, move its data directory away and start it again.

      - alert: RaftkvClockSkew
        expr: abs(raftkv_clock_skew_seconds) > 0.5
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The clocks of {{ $labels.instance }} and {{ $labels.peer }} differ by {{ $value | humanizeDuration }}"
          description: Check NTP on both nodes.

      - alert: RaftkvSnapshotFailed
        expr: increase(raftkv_snapshot_failures_total[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} failed to write a snapshot"
          description: The log cannot be compacted without one. Read the node's log, and check its disk.

      - alert: RaftkvBackupFailed
        expr: raftkv_alarm{alarm="backup_failed"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Scheduled backups fail on {{ $labels.instance }}"
          description: The alarm in /status has the error. Check the backup directory and the quorum.

      # Any node's backup counts for its cluster. Keep the threshold above your backup interval.
      # The range outlasts a restart, which forgets manual backups.
      - alert: RaftkvBackupOld
        expr: >
          time()
          - topk by (job, cluster, namespace) (1, max_over_time(raftkv_last_backup_timestamp_seconds[7d]))
          > 26 * 3600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The newest backup, from {{ $labels.instance }}, is {{ $value | humanizeDuration }} old"
          description: Check --backup-interval, or the job that runs raftkv backup.

      - alert: RaftkvArchiveLagging
        expr: raftkv_archive_lag_seconds > 60
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The log archive is {{ $value | humanizeDuration }} behind on {{ $labels.instance }}"
          description: Later writes would be lost with the disks. The leader's alarms in /status have the cause.

      - alert: RaftkvStandbyLagging
        expr: max without (member) (raftkv_standby_lag_seconds) > 10
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A node of standby site {{ $labels.site }} lags by {{ $value | humanizeDuration }}, seen from {{ $labels.instance }}"
          description: Later writes may be lost with the main site. Run raftkv cluster status, and check the link between the sites.

      - alert: RaftkvCertificateExpiring
        expr: raftkv_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A TLS certificate of {{ $labels.instance }} has under 14 days left"
          description: The node's log names the certificate and its file. Renew it; no restart is needed.

      # Every alarm that has no rule of its own.
      - alert: RaftkvAlarm
        expr: raftkv_alarm{alarm!~"diverged|out_of_memory|backup_failed|archive_lagging|standby_lag|certificate_expiry|clock_skew|no_leader"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has raised the alarm {{ $labels.alarm }}"
          description: The alarm in /status has the details. docs/reference/alarms.md lists the next steps.

  - name: raftkv-proxy
    rules:
      # A target that has left service discovery, as a deleted pod has, has no `up` series.
      - alert: RaftkvProxyDown
        expr: up == 0 and last_over_time(raftkv_proxy_ready[1d])
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The proxy {{ $labels.instance }} cannot be scraped"
          description: The applications on its host may have no connection. Check systemctl status raftkv-proxy.

      - alert: RaftkvProxyNotReady
        expr: raftkv_proxy_ready == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "The proxy {{ $labels.instance }} cannot serve a new client"
          description: Its /readyz has the reason.

      - alert: RaftkvProxyMissesNode
        expr: raftkv_proxy_serving_nodes < raftkv_proxy_members and raftkv_proxy_ready == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The proxy {{ $labels.instance }} can use only {{ $value }} of the members"
          description: If all members run, check the firewall and the addresses that they advertise.

      - alert: RaftkvProxyClientsHigh
        expr: raftkv_proxy_clients / raftkv_proxy_max_clients > 0.9
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The proxy {{ $labels.instance }} has {{ $value | humanizePercentage }} of its --max-clients"
          description: Look for leaked connections with CLIENT LIST, or raise the limit.

      - alert: RaftkvProxyDisconnects
        expr: increase(raftkv_proxy_disconnected_total[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "The proxy {{ $labels.instance }} has closed connections that could not continue"
          description: Its log has the reasons. The command in flight on such a connection may have run.

      - alert: RaftkvProxyLookupsFail
        expr: increase(raftkv_proxy_failed_lookups_total[2m]) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The proxy {{ $labels.instance }} cannot look up a node's name"
          description: It uses the last address, but could not follow that node to a new one. Its log has the name.
