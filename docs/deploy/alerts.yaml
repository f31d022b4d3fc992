# Prometheus alerting rules. List this file under `rule_files`, or use it as the `spec` of a
# PrometheusRule. Scrape each cluster as one job whose name contains "quorate".
# Shard 0 is the metadata group.
groups:
  - name: quorate-availability
    rules:
      - alert: QuorateNodeDown
        expr: up{job=~".*quorate.*"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Prometheus cannot scrape {{ $labels.instance }}
          description: Check that the node runs, and that the token and CA of the scrape job are valid.

      # With service discovery, a deleted pod has no `up` series that could become 0.
      - alert: QuorateNoNodeFound
        expr: absent(up{job=~".*quorate.*"})
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Prometheus finds no Quorate node to scrape
          description: Check that the nodes exist, and that the name of their scrape job contains "quorate".

      # The rules on `quorate_problems` cover every problem of `cluster status`, also a shard with no replica left.
      - alert: QuorateClusterCritical
        expr: max by (job, kind) (quorate_problems{severity="critical",kind!="replicas_differ"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Requests to {{ $labels.job }} fail because of {{ $labels.kind }}
          description: Run `quorate cluster status`, which names each problem and its remedy.

      - alert: QuorateClusterDegraded
        expr: max by (job, kind) (quorate_problems{severity="degraded"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The redundancy of {{ $labels.job }} is reduced because of {{ $labels.kind }}
          description: Run `quorate cluster status`, which names each problem and its remedy.

      - alert: QuorateClusterNeedsAttention
        expr: max by (job, kind) (quorate_problems{severity="warning",kind!~"(backup|restore_point|standby)_.*"}) > 0
        for: 5m
        labels: { severity: info }
        annotations:
          summary: The cluster {{ $labels.job }} needs attention because of {{ $labels.kind }}
          description: Run `quorate cluster status`, which names each problem and its remedy.

      - alert: QuorateReplicasDiffer
        expr: max by (job) (quorate_problems{kind="replicas_differ"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Replicas of {{ $labels.job }} are damaged, and the cluster cannot repair them by itself
          description: Run `quorate cluster status`, which names the slots, the intact replicas and the remedy.

      - alert: QuorateBackupsFailing
        expr: max by (job) (quorate_problems{kind=~"backup_.*"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The backups of {{ $labels.job }} are failing, overdue or damaged
          description: Run `quorate cluster status` for the cause. If you stopped them on purpose, run `quorate backup unschedule`.

      - alert: QuorateRestorePointsFailing
        expr: max by (job) (quorate_problems{kind=~"restore_point_.*"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The restore points of {{ $labels.job }} are failing or overdue
          description: Recent writes cannot be restored, and do not reach a standby. Run `quorate cluster status` for the cause.

      - alert: QuorateStandbyBehind
        expr: max by (job) (quorate_problems{kind=~"standby_(agent_down|failed|lagging)"}) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: The standby {{ $labels.job }} does not keep up with its source
          description: Run `quorate cluster status` on the standby, which says whether its agent is down, is failing, or gets no new points.

      # This alert has no waiting time, because the agent may repair the difference quickly.
      - alert: QuorateStandbyDiverged
        expr: max by (job) (quorate_problems{kind="standby_diverged"}) > 0
        labels: { severity: critical }
        annotations:
          summary: The data of the standby {{ $labels.job }} may differ from its source
          description: The agent repairs it from a backup. To find the cause, run `quorate cluster check` on the standby, and `quorate backup verify`.

      - alert: QuoratePromotionUnfinished
        expr: max by (job) (quorate_problems{kind="standby_promoting"}) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: The promotion of {{ $labels.job }} has not finished, so it neither follows nor serves
          description: Repeat `quorate standby promote`, which continues the work.

      - alert: QuoratePrimaryClosed
        expr: max by (job) (quorate_problems{kind="primary_closed"}) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: A planned promotion has closed {{ $labels.job }}, which serves no keys
          description: If its standby is promoted, stop this cluster. Otherwise repeat `quorate standby promote --planned`, or run `quorate standby reopen`.

      - alert: QuorateProblemsNotReported
        expr: count by (job) (quorate_cluster_info) unless on (job) quorate_problems
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: No node of {{ $labels.job }} reports the problems of the cluster
          description: The metadata group has no leader, or its leader is not scraped. Run `quorate cluster status`.

      - alert: QuorateNodeRestarting
        expr: changes(process_start_time_seconds{job=~".*quorate.*"}[30m]) > 2
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} has restarted {{ $value }} times in 30 minutes'
          description: Read the end of its previous log, and check whether it was killed for lack of memory.

      - alert: QuorateShardHasNoLeader
        expr: count by (job, shard) (quorate_shard_term) unless on (job, shard) quorate_shard_role{role="leader"}
        for: 10s
        labels: { severity: critical }
        annotations:
          summary: Shard {{ $labels.shard }} has no leader and accepts no writes
          description: Restart its nodes. If most of their disks are lost, force a recovery with `quorate recover`.

      - alert: QuorateClusterIdentityChanged
        expr: count by (job) (count by (job, identity) (last_over_time(quorate_cluster_info[6h]))) > 1
        labels: { severity: critical }
        annotations:
          summary: The nodes of {{ $labels.job }} have reported different cluster identities within 6 hours
          description: Seeds with empty disks have formed a new cluster. Stop them, bring back their disks or restore a backup, and set --expect-cluster.

      - alert: QuorateClusterIdentityConflict
        expr: quorate_cluster_identity_conflict == 1
        labels: { severity: critical }
        annotations:
          summary: '{{ $labels.instance }} meets nodes of another cluster with the same cluster id'
          description: 'Only one of the two has your data. `quorate cluster status` names the other nodes: stop them.'

      - alert: QuoratePeerUnreachable
        expr: quorate_peer_connected == 0
        for: 30s
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} cannot reach node {{ $labels.peer }}'
          description: Check that node and the network. `quorate cluster status` shows the affected shards.

      - alert: QuorateRepeatedElections
        expr: increase(quorate_shard_term[10m]) > 3
        labels: { severity: warning }
        annotations:
          summary: Shard {{ $labels.shard }} has repeated elections
          description: Look for a slow disk, a slow network or stalls of the event loop.

      - alert: QuorateGrpcErrors
        # A held lock and a wait that reaches its deadline are normal results of the lock RPCs.
        expr: >-
          rate(quorate_client_requests_total{code!~"OK|CANCELLED"}[5m]) > 1
          unless quorate_client_requests_total{method=~"Lock|TryLock|GetLeader", code=~"DEADLINE_EXCEEDED|FAILED_PRECONDITION"}
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: gRPC clients of {{ $labels.instance }} get {{ $labels.code }} for {{ $labels.method }}
          description: Run `quorate cluster status`, and read the logs of the clients.

      - alert: QuorateRedisErrors
        expr: rate(quorate_redis_commands_total{error=~"CLUSTERDOWN|TRYAGAIN|TIMEOUT|UNKNOWN|OOM"}[5m]) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Redis clients of {{ $labels.instance }} get {{ $labels.error }} for {{ $labels.command }}
          description: These errors come from the server. Run `quorate cluster status`.

  - name: quorate-replication
    rules:
      - alert: QuorateApplyLag
        expr: quorate_shard_apply_lag_entries > 10000
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The state machine of shard {{ $labels.shard }} on {{ $labels.instance }} is falling behind
          description: Check the disk and CPU of the node, or split the shard.

      - alert: QuorateReplicaLag
        expr: quorate_shard_log_lag_entries > 100000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A replica of shard {{ $labels.shard }} is far behind, or its node is down
          description: '`quorate status` shows the log index of each replica.'

      - alert: QuorateReadReplicaLag
        expr: quorate_reader_lag_seconds > 10
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The read replica {{ $labels.instance }} is {{ $value | humanizeDuration }} behind
          description: Check its load, its disk, and its network to the leaders.

      - alert: QuorateSlotsLocked
        expr: quorate_shard_oldest_lock_seconds > 5
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: A transaction keeps slots of shard {{ $labels.shard }} locked, so their requests fail
          description: The lock waits for shard {{ $labels.coordinator }}. Bring back a majority of its replicas.

      - alert: QuorateMigrationFailed
        expr: time() - max by (job) (quorate_migration_failed_timestamp_seconds > 0) < 3600
        labels: { severity: warning }
        annotations:
          summary: A slot migration in {{ $labels.job }} has failed within the last hour
          description: Its remaining slots stay on their shard. The dashboard's page of migrations shows the reason.

      - alert: QuorateExpiryLag
        expr: quorate_shard_expiry_lag_seconds > 60
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Shard {{ $labels.shard }} is falling behind with the cleanup of expired keys or deleted collections
          description: Their disk space returns late. Reduce the load, or split the shard.

      - alert: QuorateClockSkew
        expr: abs(quorate_clock_offset_seconds) > 2
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The clock of {{ $labels.instance }} is off by {{ $value | humanizeDuration }}
          description: Run NTP on every node.

      - alert: QuorateLogTimeAhead
        expr: quorate_shard_log_time_ahead_seconds > 2
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The log time of shard {{ $labels.shard }} is ahead of its clocks
          description: Most of its clocks were ahead or are now behind. See "Expiry" in docs/concepts/guarantees.md.

  - name: quorate-resources
    rules:
      - alert: QuorateQueueFilling
        expr: quorate_queue_length / quorate_queue_limit > 0.5
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The queue {{ $labels.queue }} of {{ $labels.instance }} is {{ $value | humanizePercentage }} full
          description: The node rejects requests beyond the limit. Reduce the load, or add nodes.

      - alert: QuorateWatchersNearLimit
        expr: quorate_watchers > 8000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} serves {{ $value }} watches'
          description: A node rejects watches beyond 10,000. Watch prefixes instead of single keys, or add nodes.

      # A restart or a FLUSHALL resets watches once, which is no reason for an alert.
      - alert: QuorateWatchesKeepResetting
        expr: rate(quorate_watch_resets_total[2m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The watchers of {{ $labels.instance }} keep losing events, and have to read their keys again
          description: Keep more history with --watch-retain, or find the clients that read too slowly.

      - alert: QuorateSlowDisk
        expr: histogram_quantile(0.99, rate(quorate_raft_log_sync_duration_seconds_bucket[5m])) > 0.05
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 1% of the log syncs of {{ $labels.instance }} take over {{ $value | humanizeDuration }}
          description: A slow disk delays every write. Give the node an SSD of its own.

      - alert: QuorateEventLoopStalls
        expr: quorate_event_loop_delay_seconds{quantile="0.999"} > 0.2
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Stalls of {{ $labels.instance }} reach half an election timeout
          description: The node has too much load or too few cores. Remove any CPU limit.

      - alert: QuorateHotKey
        expr: quorate_hot_key_operations_per_second > 5000 and quorate_hot_key_share_ratio >= 0.25
        for: 5m
        labels: { severity: info }
        annotations:
          summary: The clients of {{ $labels.instance }} use one key {{ $value | humanize }} times a second
          description: Run `quorate kv hot`, which names the key and its remedy.

      - alert: QuorateMemoryNearLimit
        expr: process_resident_memory_bytes / quorate_memory_limit_bytes > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its memory limit'
          description: A container is killed at its limit. Give the node more memory, and check the options that override parts of --memory-mib.

      - alert: QuorateDiskFilling
        expr: quorate_disk_free_bytes < 4 * quorate_disk_reserve_bytes or quorate_disk_free_bytes < 0.15 * quorate_disk_size_bytes
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} has only {{ $value | humanize1024 }}B of free disk space'
          description: At --disk-reserve-mib the node gives up its leaderships, and a shard without room on a majority rejects writes. Grow the disk, or add nodes.

      - alert: QuorateFileDescriptorsLow
        expr: process_open_fds / process_max_fds > 0.7 and on (job, instance) quorate_disk_free_bytes
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors'
          description: At the limit the node stops. Raise `ulimit -n` or --engine-memory-mib.

      - alert: QuorateEngineStalled
        expr: quorate_engine_write_stopped == 1 or quorate_engine_background_errors > 0
        labels: { severity: critical }
        annotations:
          summary: RocksDB on {{ $labels.instance }} has stalled or failed
          description: Read the log of the node, and check its disk.

  - name: quorate-security
    rules:
      - alert: QuorateCertificateExpiring
        expr: quorate_certificate_days_left < 30
        labels: { severity: warning }
        annotations:
          summary: The certificate of {{ $labels.instance }} or a CA in its chain expires in {{ $value | printf "%.0f" }} days
          description: See "Renew a certificate" in docs/operate/security.md.

      - alert: QuorateExposedWithoutTls
        expr: quorate_exposed_without_tls == 1
        labels: { severity: warning }
        annotations:
          summary: Other machines can reach {{ $labels.instance }} without TLS
          description: Anyone who reaches its ports can read and change everything. See docs/operate/security.md.
