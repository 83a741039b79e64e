# Prometheus alert rules for leveret. The thresholds are starting points; adjust those for latency and backlog.
# Each rule looks at one node's series, so one Prometheus server can watch several clusters.
groups:
  - name: leveret-node
    rules:
      - alert: LeveretNodeUnreachable
        expr: up{job=~".*leveret.*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} cannot be scraped'
          description: 'Check the process and its log, and restart it.'

      - alert: LeveretMemoryAlarm
        expr: rabbitmq_alarms_memory_used_watermark == 1
        labels: {severity: critical}
        annotations:
          summary: 'A memory alarm on {{ $labels.instance }} blocks all publishers'
          description: 'Add consumers, purge queues or raise the memory limit.'

      - alert: LeveretDiskAlarm
        expr: rabbitmq_alarms_free_disk_space_watermark == 1
        labels: {severity: critical}
        annotations:
          summary: 'A disk alarm on {{ $labels.instance }} blocks all publishers'
          description: 'Free disk space or drain long queues.'

      - alert: LeveretMemoryHigh
        expr: rabbitmq_process_resident_memory_bytes / rabbitmq_resident_memory_limit_bytes > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} is close to its memory limit'
          description: 'Check /metrics/memory-breakdown, and look for unacknowledged messages and connection leaks.'

      - alert: LeveretWaitingForMemory
        expr: leveret_memory_budget_waiting_connections > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Publishers on {{ $labels.instance }} keep waiting for memory'
          description: 'See leveret ctl status; look for consumers that do not read and for a slow disk, or add memory.'

      - alert: LeveretDiskFilling
        expr: predict_linear(rabbitmq_disk_space_available_bytes[1h], 4 * 3600) < rabbitmq_disk_space_available_limit_bytes
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} reaches its disk limit within four hours'
          description: 'Find the growing queue or stream, and add consumers, a length limit or disk space.'

      - alert: LeveretFileDescriptorsHigh
        expr: rabbitmq_process_open_fds / rabbitmq_process_max_fds > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} is running out of file descriptors'
          description: 'Look for a connection leak, or raise the limit.'

      - alert: LeveretSlowFsync
        expr: histogram_quantile(0.99, rate(leveret_store_sync_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'An fsync on {{ $labels.instance }} takes more than 100 ms'
          description: 'Check for a saturated or failing disk.'

      - alert: LeveretCertificateExpiring
        expr: leveret_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: 'A certificate in {{ $labels.file }} on {{ $labels.instance }} expires within 7 days'
          description: 'Replace the file. If that has been done, the log says why it is not in use.'

      - alert: LeveretSlowConfirms
        expr: histogram_quantile(0.99, rate(leveret_confirm_seconds_bucket[5m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Publishers on {{ $labels.instance }} wait more than a second for confirms'
          description: 'Run `leveret ctl explain_queue QUEUE` on their queues.'

      - alert: LeveretBacklog
        expr: leveret_queue_backlog_age_seconds > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'A message in {{ $labels.queue }} (vhost {{ $labels.vhost }}) has waited for more than five minutes'
          description: '`leveret queue explain -p {{ $labels.vhost }} {{ $labels.queue }}` gives the reason.'

      - alert: LeveretStreamLag
        expr: leveret_stream_lag_seconds > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.group }} is more than five minutes behind in the stream {{ $labels.queue }} (vhost {{ $labels.vhost }})'
          description: 'Check its consumers with `leveret ctl list_stream_lag`. If it is retired, run `leveret ctl delete_offset`.'

      - alert: LeveretStreamOffsetOutOfRange
        expr: leveret_stream_group_missed_messages + leveret_stream_group_ahead_messages > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'The stored offset of {{ $labels.group }} is outside the stream {{ $labels.queue }} (vhost {{ $labels.vhost }})'
          description: 'The group misses messages. Check the retention of the stream, then start its consumers or run `leveret ctl reset_offset`.'

      - alert: LeveretStreamOffsetsRefused
        expr: increase(leveret_stream_offsets_refused_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has not stored the offsets of some stream clients'
          description: 'They will read messages again. The log line "offset not stored" or "ACCESS_REFUSED" has the stream and the reason.'

      - alert: LeveretMessagesDropped
        expr: increase(leveret_messages_dropped_total{reason=~"dead_letter_.*|delayed_unroutable|delivery_limit|refused|corrupt"}[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} drops messages ({{ $labels.reason }})'
          description: 'The log line `messages dropped` names the queue. Fix its routing or limits; for `corrupt`, check the disk.'

      - alert: LeveretPossibleMessageLoss
        expr: increase(leveret_unmeasured_drops_total[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: 'A queue may have lost messages, as reported by {{ $labels.instance }}'
          description: 'Find the queue in the log, and have its publishers resend if necessary.'

      - alert: LeveretLongMaintenance
        expr: leveret_maintenance == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} is still in maintenance mode'
          description: 'Run `leveret ctl revive` on it, or restart it.'

      - alert: LeveretShovelOrFederationDown
        # The states are summed, so that a change between them does not restart the wait.
        expr: sum without (state) (leveret_links{state!="running"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'A link ({{ $labels.kind }}) on {{ $labels.instance }} moves no messages'
          description: '`leveret ctl shovel_status` and `leveret ctl federation_status` give the reason.'

  - name: leveret-cluster
    rules:
      - alert: LeveretNoMajority
        expr: leveret_cluster_has_majority == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} is cut off from the majority and serves no clients'
          description: 'Start the missing nodes or repair the network.'

      - alert: LeveretClockSkew
        expr: abs(leveret_cluster_clock_skew_seconds) > 2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'The clock of {{ $labels.instance }} differs from the cluster time'
          description: 'Synchronise the clocks with NTP.'

      - alert: LeveretMemberDown
        expr: leveret_cluster_nodes_up < leveret_cluster_nodes
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} does not reach every member of its cluster'
          description: '`leveret ctl cluster_status` names the node. Restart it, or run `leveret cluster forget NODE` if it is lost for good.'

      - alert: LeveretLinkDown
        expr: leveret_cluster_link_up == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has no connection to {{ $labels.peer }}'
          description: 'If both nodes are running, check the network between their cluster ports.'

      - alert: LeveretLinkSlow
        expr: leveret_cluster_link_round_trip_seconds + leveret_cluster_link_lateness_seconds > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Queue traffic from {{ $labels.instance }} to {{ $labels.peer }} takes more than 500 ms'
          description: 'Confirms wait as long. `leveret cluster status` shows the round trip and the lateness of each link.'

      - alert: LeveretOutOfService
        expr: leveret_cluster_in_service == 0 unless leveret_maintenance == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} is out of service'
          description: '/api/health/checks/is-in-service on that node gives the reason.'

      - alert: LeveretQueueWithoutLeader
        expr: leveret_cluster_queues_leaderless > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} sees queues without a leader'
          description: '`leveret ctl list_queues name state` names them, and `leveret ctl explain_queue QUEUE` names the node to start.'

      - alert: LeveretQueueWithoutQuorum
        expr: leveret_cluster_queues_without_quorum > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'Queues led by {{ $labels.instance }} lack a majority of their replicas'
          description: '`leveret ctl list_queues name state` names them, and `leveret ctl explain_queue QUEUE` names the missing replicas.'

      - alert: LeveretNoFollowerInSync
        expr: leveret_cluster_queues_without_mirror_in_sync > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Queues led by {{ $labels.instance }} have no in-sync follower'
          description: 'Do not restart that node; bring the followers back first.'

      - alert: LeveretFollowersOutOfSync
        expr: leveret_cluster_mirrors_in_sync < leveret_cluster_mirrors
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'Followers of queues led by {{ $labels.instance }} are out of sync'
          description: 'Check their nodes, disks and network, and whether the policy requires manual synchronisation.'

      - alert: LeveretQueuesUnderReplicated
        expr: leveret_cluster_queues_under_replicated > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'Queues led by {{ $labels.instance }} have fewer replicas than their target'
          description: '`leveret cluster status` names them, and says whether they are being restored.'

      - alert: LeveretReplicationLag
        expr: max without (vhost, queue) (leveret_replication_lag_seconds) > 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'A follower on {{ $labels.peer }} lags more than 10 s behind {{ $labels.instance }}'
          description: 'Find the queue with /metrics/detailed?family=queue_replication_metrics, and run `leveret ctl explain_queue QUEUE`.'
