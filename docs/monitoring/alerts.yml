# Alert rules for Prometheus. Each cluster is one job whose name begins with "tristream": see ../operating/monitoring.md.
groups:
  - name: tristream-availability
    rules:
      - alert: TristreamNodeDown
        expr: up{job=~"tristream.*"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is not responding"
          description: "A failure in another zone would stop writes. The node's log says why it exited."
          action: "Read the node's log, and replace it (docs/operating/replace.md) if its data is lost."
      - alert: TristreamNoMajority
        expr: sum by (job) (up{job=~"tristream.*"}) < 2
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "Fewer than two nodes are responding"
          description: "Nothing can be written. Start the missing nodes with their own data directories."
          action: "Start the missing nodes."
      - alert: TristreamGroupsWithoutLeader
        expr: sum by (job) (tristream_led_groups) < max by (job) (tristream_cluster_groups)
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "Shards have no leader with a majority"
          description: "They accept no puts. `tristream status` names them."
          action: "Run `tristream status`. With several nodes per zone, the rule can miss leaderless shards while nodes are down or replicas move; `TristreamPutsFail` covers those that receive puts."
      - alert: TristreamGroupStopped
        # Fewer than three replicas run for each group that has a leader, not counting the metadata group.
        expr: |
          sum by (job) (tristream_groups - 1) < 3 * (sum by (job) (tristream_led_groups) - 1)
          unless min by (job) (up{job=~"tristream.*"}) == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The group of a shard has stopped on one node"
          description: "The other nodes serve it. The node's log says why it stopped."
          action: "See stopped shards (docs/operating/troubleshooting.md#a-shard-that-stopped-on-one-node). The rule is silent while a node is down."
      - alert: TristreamPutsFail
        # The second line covers puts that fail before they are routed, as when a node without a quorum lacks the stream.
        expr: |
          sum by (job) (rate(tristream_refusals_total{reason=~"Unavailable|Unknown"}[2m])) > 0
          or sum by (job) (rate(tristream_requests_total{operation=~"PutRecord|PutRecords",code="ServiceUnavailableException"}[2m])) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Puts are failing"
          description: "A node finds no leader or no quorum in time, or a disk is full. See `tristream status`."
          action: "Run `tristream status`."
      - alert: TristreamLeadersKeepChanging
        expr: sum by (job) (increase(tristream_elections_total[10m])) > max by (job) (tristream_groups)
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Leaders keep changing"
          description: "Nodes or network links are flapping, or the nodes are short of CPU."
          action: "Check the network and CPU load."
  - name: tristream-durability
    rules:
      - alert: TristreamDurabilityTurnedDown
        expr: tristream_durability{level!="quorum-fsync"} == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} acknowledges puts at {{ $labels.level }}"
          description: "Acknowledged records can be lost. Remove `durability` from the settings and restart the nodes."
          action: "Restore the default level (docs/guides/durability.md)."
      - alert: TristreamDurabilityDisagreement
        expr: tristream_durability_disagreement == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is set to a lower durability than the other nodes have confirmed"
          description: "It continues to use quorum-fsync. Give all nodes the same setting."
          action: "Give all nodes the same `durability`."
      - alert: TristreamPeerLostMemory
        expr: tristream_peers_with_lost_memory > 0
        labels: { severity: critical }
        annotations:
          summary: "A node is missing records that it had acknowledged"
          description: "Stop the node that `tristream status` names. Its vote can undo acknowledged records."
          action: "Stop the node immediately (docs/operating/replace.md#a-stale-data-directory)."
      - alert: TristreamHistoriesDiffer
        expr: tristream_diverged_groups > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} holds committed records that its leaders lack"
          description: "It may have their only copy. Do not empty its data directory."
          action: "Save the node's records (docs/operating/replace.md#histories-that-differ)."
      - alert: TristreamReplicaFallsBehind
        expr: sum by (job, node) (delta(tristream_replica_lag_entries[5m])) > 100
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.node }} is falling behind"
          description: "New records have two copies. The node is down, or its disk or link is too slow."
          action: "Check that node, its disk and its link."
      - alert: TristreamLinkCut
        expr: max by (job) (tristream_relayed_peers) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A node reaches a peer only through a third node"
          description: "`tristream status` names the link. Repair it, because the loss of the relay could stop puts."
          action: "Repair the link that `tristream status` names. `tristream_relayed_peers` counts the peers that a node reaches only through another node."
      - alert: TristreamMovesWait
        expr: max by (job) (tristream_moves_waiting) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Replicas are not moving"
          description: "The shards of a lost node have only two copies until they have moved. `tristream moves` says why the moves wait."
          action: "`tristream moves` says why (docs/operating/troubleshooting.md#a-replacement-that-waits)."
  - name: tristream-disks
    rules:
      - alert: TristreamDiskFull
        expr: tristream_disk_low == 1
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full"
          description: "The node stores no new records, so they have two copies. Puts are refused if a second zone is full or down. Enlarge the disk, shorten retention or delete a stream."
          action: "Free space (docs/operating/troubleshooting.md#full-disks)."
      - alert: TristreamDiskFillsUp
        expr: tristream_disk_free_bytes < 2 * tristream_disk_reserve_bytes
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} is approaching its reserve"
          description: "The node will soon stop storing new records."
          action: "Free space soon."
      - alert: TristreamDiskRots
        # The second line covers damage that a node finds at its start, before Prometheus has seen the counter at 0.
        expr: |
          increase(tristream_log_faulty_entries_total[1h]) > 0
          or (tristream_log_faulty_entries_total > 0 unless last_over_time(tristream_log_faulty_entries_total[1h] offset 1h))
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} found damaged entries"
          description: "It fetches them from the other nodes. Replace the disk."
          action: "Replace the disk (docs/operating/troubleshooting.md#corruption)."
      - alert: TristreamDiskReadsFail
        expr: increase(tristream_log_failed_reads_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} has failed to read"
          description: "The node gets those records from the other nodes."
          action: "Check the disk (docs/operating/troubleshooting.md#failed-reads)."
      - alert: TristreamDiskSlow
        expr: histogram_quantile(0.99, rate(tristream_fsync_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Fsyncs on {{ $labels.instance }} take more than 100 ms"
          description: "Every put waits for two of the three disks."
          action: "Check the disk."
      - alert: TristreamTrimmingPaused
        expr: tristream_trimming_paused > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Shards on {{ $labels.instance }} are keeping expired records"
          description: "Too few nodes are responding to commit their removal, so disk usage keeps growing."
          action: "Start the missing nodes."
  - name: tristream-use
    rules:
      - alert: TristreamPutsThrottled
        expr: sum by (job) (rate(tristream_refusals_total{reason="Throttled"}[2m])) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Puts are throttled"
          description: "A shard receives more than its nodes can write, or exceeds its quota. Split it, or use faster disks."
          action: "Split the shard, raise its quota (docs/reference/limits.md#per-second), or use faster disks."
      - alert: TristreamConsumerNearsRetention
        expr: max by (job, consumer, kind, stream) (tristream_consumer_lag_retention_ratio) > 0.75
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Records of {{ $labels.stream }} will expire before {{ $labels.consumer }} has processed them"
          description: "Its lag exceeds 75% of the retention period. Extend the retention, and see `tristream group show`."
          action: "Extend the retention and repair the consumer, or delete an abandoned group."
      - alert: TristreamQueueFull
        expr: max by (job, queue, stream) (tristream_queue_full) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Queue {{ $labels.queue }} delivers no new records"
          description: "Too many records are unacknowledged. See `tristream queue list`."
          action: "Repair the receivers, or discard dead letters."
      - alert: TristreamQueueHasDeadLetters
        expr: max by (job, queue, stream) (tristream_queue_dead_records) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Queue {{ $labels.queue }} has dead letters"
          description: "Restore or discard them before they expire. See `tristream queue receive --dead`."
          action: "Restore or discard (docs/guides/queues.md#dead-letters) them before they expire."
      - alert: TristreamQueueRecordsExpire
        expr: delta(max by (job, queue, stream) (tristream_queue_expired_records)[15m:1m]) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Queue {{ $labels.queue }} loses unacknowledged records to expiry"
          description: "Extend the retention of {{ $labels.stream }}, and add or repair receivers."
          action: "Extend the retention and add receivers, or delete an abandoned queue."
      - alert: TristreamJobBlocked
        expr: max by (job, consumer, stream) (tristream_job_blocked_seconds) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.consumer }} keeps retrying records of {{ $labels.stream }}"
          description: "Its destination or handler is failing. `tristream status` shows the error and the record."
          action: "Repair the destination or the handler (docs/operating/workers.md#a-blocked-record)."
      - alert: TristreamJobFailing
        expr: max by (job, consumer, stream) (tristream_job_workers) == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "No worker runs {{ $labels.consumer }}"
          description: "The workers are down, or cannot start the job. `tristream status` says why."
          action: "Start a worker, or correct the error (docs/operating/workers.md#status)."
      - alert: TristreamJobDiscardsRecords
        expr: sum by (job, consumer, stream) (increase(tristream_job_records_total{outcome="discarded"}[10m])) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.consumer }} has discarded records of {{ $labels.stream }}"
          description: "Their retries have ended, and there is no failure destination. They remain only in the stream, until they expire."
          action: "Correct the handler, and give its mapping a failure destination (docs/guides/lambda.md)."
      - alert: TristreamTaskPanicked
        expr: increase(tristream_task_restarts_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "A task of {{ $labels.instance }} has panicked"
          description: "The node has restarted it. This is a bug in Tristream."
          action: "Report the node's log (docs/operating/troubleshooting.md#a-task-that-panicked)."
      - alert: TristreamConnectionsRefused
        expr: rate(tristream_refused_connections_total[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is refusing connections on its {{ $labels.port }} port"
          description: "Find the clients that keep connections open, or raise the limit on open files."
          action: "See the connection limits (docs/reference/limits.md#node-limits)."
      - alert: TristreamHotKey
        expr: tristream_hot_keys > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "One key overloads a shard"
          description: "Splitting will not help. `tristream status` names the key."
          action: "See hot keys (docs/guides/on-demand.md#a-single-hot-key)."
      - alert: TristreamClockWasSet
        expr: increase(tristream_clock_steps_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.instance }} was set"
          description: "Arrival times of records may be wrong. `tristream status` says by how much."
          action: "See clocks (docs/operating/troubleshooting.md#clocks)."
      - alert: TristreamCertificateExpires
        expr: tristream_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The TLS certificate of {{ $labels.instance }} expires within 14 days, or has expired"
          description: "Clients refuse an expired certificate. Replace the files; the node reloads them without a restart."
          action: "Replace the certificate (docs/operating/deploy.md#tls)."
      - alert: TristreamArchiveFailing
        expr: max by (job) (tristream_archive_failing) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} cannot write to its archive, or delete from it"
          description: "`tristream status` shows the error. Old records may be unreadable."
          action: "See failures (docs/operating/archive.md#failures)."
      - alert: TristreamArchiveFallsBehind
        expr: max by (job) (tristream_archive_backlog_age_seconds / tristream_archive_restore_point_interval_seconds) > 3
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Records of {{ $labels.job }} have waited for their upload for more than three intervals"
          description: "They stay on the nodes, whose disks fill up. Check the archive and the link to it."
          action: "Check the archive and its link."
      - alert: TristreamRestorePointOld
        expr: max by (job) (tristream_archive_restore_point_age_seconds / tristream_archive_restore_point_interval_seconds) > 3
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: "The newest restore point of {{ $labels.job }} is more than three intervals old"
          description: "A restore would lose everything since. `tristream backup` says why no point is written."
          action: "Run `tristream backup` for the reason."
