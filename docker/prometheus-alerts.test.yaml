# Unit tests of the alert rules: `promtool test rules prometheus-alerts.test.yaml`.
# In each test the node is healthy for 20 minutes, and then the fault begins.
rule_files:
  - helm/leveret/files/prometheus-alerts.yaml
evaluation_interval: 1m

tests:
  - interval: 1m
    input_series:
      - {series: 'up{instance="a",job="leveret"}', values: 1x19 0x60}
    alert_rule_test:
      - {alertname: LeveretNodeUnreachable, eval_time: 20m, exp_alerts: []}
      - alertname: LeveretNodeUnreachable
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, job: leveret}
            exp_annotations:
              summary: 'a cannot be scraped'
              description: 'Check the process and its log, and restart it.'

  - interval: 1m
    input_series:
      - {series: 'rabbitmq_alarms_memory_used_watermark{instance="a"}', values: 0x19 1x60}
    alert_rule_test:
      - {alertname: LeveretMemoryAlarm, eval_time: 19m, exp_alerts: []}
      - alertname: LeveretMemoryAlarm
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: 'A memory alarm on a blocks all publishers'
              description: 'Add consumers, purge queues or raise the memory limit.'

  - interval: 1m
    input_series:
      - {series: 'rabbitmq_alarms_free_disk_space_watermark{instance="a"}', values: 0x19 1x60}
    alert_rule_test:
      - {alertname: LeveretDiskAlarm, eval_time: 19m, exp_alerts: []}
      - alertname: LeveretDiskAlarm
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: 'A disk alarm on a blocks all publishers'
              description: 'Free disk space or drain long queues.'

  - interval: 1m
    input_series:
      - {series: 'rabbitmq_process_resident_memory_bytes{instance="a"}', values: 79x19 81x60}
      - {series: 'rabbitmq_resident_memory_limit_bytes{instance="a"}', values: 100x80}
    alert_rule_test:
      - {alertname: LeveretMemoryHigh, eval_time: 29m, exp_alerts: []}
      - alertname: LeveretMemoryHigh
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: 'a is close to its memory limit'
              description: 'Check /metrics/memory-breakdown, and look for unacknowledged messages and connection leaks.'

  - interval: 1m
    input_series:
      - {series: 'leveret_memory_budget_waiting_connections{instance="a"}', values: 0x19 3x60}
    alert_rule_test:
      - {alertname: LeveretWaitingForMemory, eval_time: 24m, exp_alerts: []}
      - alertname: LeveretWaitingForMemory
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: 'Publishers on a keep waiting for memory'
              description: 'See leveret ctl status; look for consumers that do not read and for a slow disk, or add memory.'

  - interval: 1m
    input_series:
      - {series: 'rabbitmq_disk_space_available_bytes{instance="a"}', values: 10000x19 10000-100x60}
      - {series: 'rabbitmq_disk_space_available_limit_bytes{instance="a"}', values: 50x80}
    alert_rule_test:
      - {alertname: LeveretDiskFilling, eval_time: 34m, exp_alerts: []}
      - alertname: LeveretDiskFilling
        eval_time: 55m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: 'a reaches its disk limit within four hours'
              description: 'Find the growing queue or stream, and add consumers, a length limit or disk space.'

  - interval: 1m
    input_series:
      - {series: 'rabbitmq_process_open_fds{instance="a"}', values: 79x19 81x60}
      - {series: 'rabbitmq_process_max_fds{instance="a"}', values: 100x80}
    alert_rule_test:
      - {alertname: LeveretFileDescriptorsHigh, eval_time: 24m, exp_alerts: []}
      - alertname: LeveretFileDescriptorsHigh
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: 'a is running out of file descriptors'
              description: 'Look for a connection leak, or raise the limit.'

  - interval: 1m
    input_series:
      - {series: 'leveret_store_sync_seconds_bucket{instance="a",le="0.01"}', values: 0+100x19 1900x60}
      - {series: 'leveret_store_sync_seconds_bucket{instance="a",le="1"}', values: 0+100x80}
      - {series: 'leveret_store_sync_seconds_bucket{instance="a",le="+Inf"}', values: 0+100x80}
    alert_rule_test:
      - {alertname: LeveretSlowFsync, eval_time: 29m, exp_alerts: []}
      - alertname: LeveretSlowFsync
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: 'An fsync on a takes more than 100 ms'
              description: 'Check for a saturated or failing disk.'

  - interval: 1m
    input_series:
      - {series: 'leveret_confirm_seconds_bucket{instance="a",le="0.1"}', values: 0+100x19 1900x60}
      - {series: 'leveret_confirm_seconds_bucket{instance="a",le="5"}', values: 0+100x80}
      - {series: 'leveret_confirm_seconds_bucket{instance="a",le="+Inf"}', values: 0+100x80}
    alert_rule_test:
      - {alertname: LeveretSlowConfirms, eval_time: 29m, exp_alerts: []}
      - alertname: LeveretSlowConfirms
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: 'Publishers on a wait more than a second for confirms'
              description: 'Run `leveret ctl explain_queue QUEUE` on their queues.'

  - interval: 1m
    input_series:
      - {series: 'leveret_queue_backlog_age_seconds{instance="a",vhost="shop",queue="jobs"}', values: 300x19 301x60}
      - {series: 'leveret_queue_oldest_message_age_seconds{instance="a",vhost="shop",queue="parked"}', values: 9000x80}
    alert_rule_test:
      - {alertname: LeveretBacklog, eval_time: 24m, exp_alerts: []}
      - alertname: LeveretBacklog
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, vhost: shop, queue: jobs}
            exp_annotations:
              summary: 'A message in jobs (vhost shop) has waited for more than five minutes'
              description: '`leveret queue explain -p shop jobs` gives the reason.'

  - interval: 1m
    input_series:
      - {series: 'leveret_stream_lag_seconds{instance="a",vhost="shop",queue="orders-0",group="billing"}', values: 300x19 301x60}
    alert_rule_test:
      - {alertname: LeveretStreamLag, eval_time: 24m, exp_alerts: []}
      - alertname: LeveretStreamLag
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, vhost: shop, queue: orders-0, group: billing}
            exp_annotations:
              summary: 'billing is more than five minutes behind in the stream orders-0 (vhost shop)'
              description: 'Check its consumers with `leveret ctl list_stream_lag`. If it is retired, run `leveret ctl delete_offset`.'

  - interval: 1m
    input_series:
      - {series: 'leveret_messages_dropped_total{instance="a",reason="refused"}', values: 0x19 3x60}
      - {series: 'leveret_messages_dropped_total{instance="a",reason="expired"}', values: 0+5x80}
    alert_rule_test:
      - {alertname: LeveretMessagesDropped, eval_time: 19m, exp_alerts: []}
      - alertname: LeveretMessagesDropped
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, reason: refused}
            exp_annotations:
              summary: 'a drops messages (refused)'
              description: 'The log line `messages dropped` names the queue. Fix its routing or limits; for `corrupt`, check the disk.'

  - interval: 1m
    input_series:
      - {series: 'leveret_unmeasured_drops_total{instance="a"}', values: 0x19 1x60}
    alert_rule_test:
      - {alertname: LeveretPossibleMessageLoss, eval_time: 19m, exp_alerts: []}
      - alertname: LeveretPossibleMessageLoss
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: 'A queue may have lost messages, as reported by a'
              description: 'Find the queue in the log, and have its publishers resend if necessary.'

  - interval: 1m
    input_series:
      - {series: 'leveret_maintenance{instance="a"}', values: 0x19 1x60}
    alert_rule_test:
      - {alertname: LeveretLongMaintenance, eval_time: 49m, exp_alerts: []}
      - alertname: LeveretLongMaintenance
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: 'a is still in maintenance mode'
              description: 'Run `leveret ctl revive` on it, or restart it.'

  - interval: 1m
    input_series:
      - {series: 'leveret_cluster_has_majority{instance="a"}', values: 1x19 0x60}
    alert_rule_test:
      - {alertname: LeveretNoMajority, eval_time: 20m, exp_alerts: []}
      - alertname: LeveretNoMajority
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: 'a is cut off from the majority and serves no clients'
              description: 'Start the missing nodes or repair the network.'

  - interval: 1m
    input_series:
      - series: 'leveret_certificate_expiry_timestamp_seconds{instance="a",file="tls.crt"}'
        values: 9000000x19 86400x120
    alert_rule_test:
      - {alertname: LeveretCertificateExpiring, eval_time: 79m, exp_alerts: []}
      - alertname: LeveretCertificateExpiring
        eval_time: 80m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, file: tls.crt}
            exp_annotations:
              summary: 'A certificate in tls.crt on a expires within 7 days'
              description: 'Replace the file. If that has been done, the log says why it is not in use.'

  - interval: 1m
    input_series:
      - {series: 'leveret_cluster_clock_skew_seconds{instance="a"}', values: 0x19 45x60}
    alert_rule_test:
      - {alertname: LeveretClockSkew, eval_time: 29m, exp_alerts: []}
      - alertname: LeveretClockSkew
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: 'The clock of a differs from the cluster time'
              description: 'Synchronise the clocks with NTP.'

  - interval: 1m
    input_series:
      - {series: 'leveret_cluster_nodes_up{instance="a"}', values: 3x19 2x60}
      - {series: 'leveret_cluster_nodes{instance="a"}', values: 3x80}
    alert_rule_test:
      - {alertname: LeveretMemberDown, eval_time: 21m, exp_alerts: []}
      - alertname: LeveretMemberDown
        eval_time: 22m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: 'a does not reach every member of its cluster'
              description: '`leveret ctl cluster_status` names the node. Restart it, or run `leveret cluster forget NODE` if it is lost for good.'

  - interval: 1m
    input_series:
      - {series: 'leveret_cluster_link_up{instance="a",peer="b"}', values: 1x19 0x60}
    alert_rule_test:
      - {alertname: LeveretLinkDown, eval_time: 21m, exp_alerts: []}
      - alertname: LeveretLinkDown
        eval_time: 22m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, peer: b}
            exp_annotations:
              summary: 'a has no connection to b'
              description: 'If both nodes are running, check the network between their cluster ports.'

  - interval: 1m
    input_series:
      - {series: 'leveret_cluster_link_round_trip_seconds{instance="a",peer="b"}', values: 0.3x80}
      - {series: 'leveret_cluster_link_lateness_seconds{instance="a",peer="b"}', values: 0x19 0.3x60}
    alert_rule_test:
      - {alertname: LeveretLinkSlow, eval_time: 24m, exp_alerts: []}
      - alertname: LeveretLinkSlow
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, peer: b}
            exp_annotations:
              summary: 'Queue traffic from a to b takes more than 500 ms'
              description: 'Confirms wait as long. `leveret cluster status` shows the round trip and the lateness of each link.'

  - interval: 1m
    input_series:
      - {series: 'leveret_cluster_in_service{instance="a"}', values: 1x19 0x60}
      - {series: 'leveret_maintenance{instance="a"}', values: 0x80}
      - {series: 'leveret_cluster_in_service{instance="drained"}', values: 0x80}
      - {series: 'leveret_maintenance{instance="drained"}', values: 1x80}
    alert_rule_test:
      - {alertname: LeveretOutOfService, eval_time: 24m, exp_alerts: []}
      - alertname: LeveretOutOfService
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: 'a is out of service'
              description: '/api/health/checks/is-in-service on that node gives the reason.'

  - interval: 1m
    input_series:
      - {series: 'leveret_cluster_queues_leaderless{instance="a"}', values: 0x19 2x60}
    alert_rule_test:
      - {alertname: LeveretQueueWithoutLeader, eval_time: 20m, exp_alerts: []}
      - alertname: LeveretQueueWithoutLeader
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: 'a sees queues without a leader'
              description: '`leveret ctl list_queues name state` names them, and `leveret ctl explain_queue QUEUE` names the node to start.'

  - interval: 1m
    input_series:
      - {series: 'leveret_cluster_queues_without_quorum{instance="a"}', values: 0x19 1x60}
    alert_rule_test:
      - {alertname: LeveretQueueWithoutQuorum, eval_time: 20m, exp_alerts: []}
      - alertname: LeveretQueueWithoutQuorum
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: 'Queues led by a lack a majority of their replicas'
              description: '`leveret ctl list_queues name state` names them, and `leveret ctl explain_queue QUEUE` names the missing replicas.'

  - interval: 1m
    input_series:
      - {series: 'leveret_cluster_queues_without_mirror_in_sync{instance="a"}', values: 0x19 1x60}
    alert_rule_test:
      - {alertname: LeveretNoFollowerInSync, eval_time: 24m, exp_alerts: []}
      - alertname: LeveretNoFollowerInSync
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: 'Queues led by a have no in-sync follower'
              description: 'Do not restart that node; bring the followers back first.'

  - interval: 1m
    input_series:
      - {series: 'leveret_cluster_mirrors_in_sync{instance="a"}', values: 4x19 3x60}
      - {series: 'leveret_cluster_mirrors{instance="a"}', values: 4x80}
    alert_rule_test:
      - {alertname: LeveretFollowersOutOfSync, eval_time: 34m, exp_alerts: []}
      - alertname: LeveretFollowersOutOfSync
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: 'Followers of queues led by a are out of sync'
              description: 'Check their nodes, disks and network, and whether the policy requires manual synchronisation.'

  - interval: 1m
    input_series:
      - {series: 'leveret_cluster_queues_under_replicated{instance="a"}', values: 0x19 1x60}
    alert_rule_test:
      - {alertname: LeveretQueuesUnderReplicated, eval_time: 34m, exp_alerts: []}
      - alertname: LeveretQueuesUnderReplicated
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: 'Queues led by a have fewer replicas than their target'
              description: '`leveret cluster status` names them, and says whether they are being restored.'

  - interval: 1m
    input_series:
      - {series: 'leveret_replication_lag_seconds{instance="a",peer="b"}', values: 0.5x19 11x60}
    alert_rule_test:
      - {alertname: LeveretReplicationLag, eval_time: 24m, exp_alerts: []}
      - alertname: LeveretReplicationLag
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, peer: b}
            exp_annotations:
              summary: 'A follower on b lags more than 10 s behind a'
              description: 'Find the queue with /metrics/detailed?family=queue_replication_metrics, and run `leveret ctl explain_queue QUEUE`.'

  - interval: 1m
    input_series:
      - {series: 'leveret_links{instance="a",kind="dynamic_shovel",state="running"}', values: 2x19 1x60}
      - {series: 'leveret_links{instance="a",kind="dynamic_shovel",state="failed"}', values: 0x19 1 0 1 0 1 0 1}
      - {series: 'leveret_links{instance="a",kind="dynamic_shovel",state="starting"}', values: 0x19 0 1 0 1 0 1 0}
    alert_rule_test:
      - {alertname: LeveretShovelOrFederationDown, eval_time: 24m, exp_alerts: []}
      - alertname: LeveretShovelOrFederationDown
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, kind: dynamic_shovel}
            exp_annotations:
              summary: 'A link (dynamic_shovel) on a moves no messages'
              description: '`leveret ctl shovel_status` and `leveret ctl federation_status` give the reason.'

  - interval: 1m
    input_series:
      - {series: 'leveret_stream_offsets_refused_total{instance="a"}', values: 0x19 1x60}
    alert_rule_test:
      - {alertname: LeveretStreamOffsetsRefused, eval_time: 19m, exp_alerts: []}
      - alertname: LeveretStreamOffsetsRefused
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: 'a has not stored the offsets of some stream clients'
              description: 'They will read messages again. The log line "offset not stored" or "ACCESS_REFUSED" has the stream and the reason.'

  - interval: 1m
    input_series:
      - {series: 'leveret_stream_group_missed_messages{vhost="/",queue="audit",group="billing"}', values: 0x9 497x9}
      - {series: 'leveret_stream_group_ahead_messages{vhost="/",queue="audit",group="billing"}', values: 0x19}
    alert_rule_test:
      - {alertname: LeveretStreamOffsetOutOfRange, eval_time: 10m, exp_alerts: []}
      - alertname: LeveretStreamOffsetOutOfRange
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, vhost: /, queue: audit, group: billing}
            exp_annotations:
              summary: 'The stored offset of billing is outside the stream audit (vhost /)'
              description: 'The group misses messages. Check the retention of the stream, then start its consumers or run `leveret ctl reset_offset`.'
