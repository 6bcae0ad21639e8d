# Alerts for Felix. Each has a summary, and an action that says what to do.
groups:
  - name: felix
    rules:
      - alert: FelixDown
        expr: up == 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.job }} at {{ $labels.instance }} does not answer"
          action: "Read `journalctl -u felix` on that machine and start the service."
      - alert: FelixLogDamaged
        expr: felix_broker_shards_corrupt > 0
        labels: { severity: page }
        annotations:
          summary: "{{ $value }} shards refuse to open because their log is damaged"
          action: "A replicated shard repairs itself. Otherwise run `felix-broker inspect DIR` and restore the shard."
      - alert: FelixAcknowledgedLost
        expr: increase(felix_broker_acked_publishes_dropped_total[5m]) > 0
        labels: { severity: page }
        annotations:
          summary: "publishes that were acknowledged on acceptance could not be written"
          action: "Check the disk, have publishers send those records again, and set ack_on_commit = true."
      - alert: FelixWritesFail
        expr: increase(felix_storage_write_failures_total[5m]) > 0
        labels: { severity: page }
        annotations:
          summary: "the disk of {{ $labels.instance }} refuses writes"
          action: "Look for disk errors in the kernel log. Drain the broker if its disk is failing."
      - alert: FelixDiskFull
        expr: increase(felix_storage_full_total[5m]) > 0
        labels: { severity: page }
        annotations:
          summary: "writes are refused because the disk of {{ $labels.instance }} is full"
          action: "Grow the disk, or run `felixctl stream set STREAM --retention-size SIZE`."
      - alert: FelixDiskOutOfSpace
        expr: felix_storage_disk_full == 1
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "the disk of {{ $labels.instance }} is full, so its copies fall behind"
          action: "Grow the disk, or run `felixctl stream set STREAM --retention-size SIZE`."
      - alert: FelixDiskSlow
        expr: felix_storage_flush_latency_seconds > 0.5
        for: 5m
        labels: { severity: warn }
        annotations:
          summary: "a flush takes {{ $value | humanizeDuration }} on {{ $labels.instance }}"
          action: "Look for disk errors in the kernel log, and for other programs that use the disk."
      - alert: FelixDiskFillsUp
        expr: predict_linear(felix_storage_free_bytes[1h], 4 * 3600) < 0
        for: 15m
        labels: { severity: warn }
        annotations:
          summary: "the disk of {{ $labels.instance }} is full within four hours at this rate"
          action: "Grow the disk, add a broker, or shorten the retention of the largest streams."
      - alert: FelixHistoryNotUploaded
        expr: felix_history_store_ready == 0 or felix_history_shards_failing > 0
        for: 5m
        labels: { severity: warn }
        annotations:
          summary: "{{ $labels.instance }} cannot upload to the history store"
          action: "Run `felixctl doctor`, which gives the reason, the backlog and the time until the disk is full."
      - alert: FelixHistoryBacklogFillsDisk
        expr: >-
          (felix_history_waiting_bytes > 1e8 and deriv(felix_history_waiting_bytes[15m]) > 0)
          and predict_linear(felix_storage_free_bytes[15m], 3600) < 0
          and felix_history_waiting_bytes > felix_storage_free_bytes / 4
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $value | humanize1024 }}B wait for upload, and the disk of {{ $labels.instance }} is full within an hour"
          action: "Repair the history store, or grow the disk. Publishes are refused once it is full."
      - alert: FelixHistoryDamaged
        expr: felix_history_shards_damaged > 0
        labels: { severity: page }
        annotations:
          summary: "readers of {{ $value }} shards stop at a missing or damaged object"
          action: "Find it with `felixctl doctor`. Put it back, or give up its records with `felixctl history skip`."
      - alert: FelixHistoryStoreLosesObjects
        expr: increase(felix_history_repaired_objects_total[1h]) > 0
        labels: { severity: warn }
        annotations:
          summary: "{{ $labels.instance }} wrote objects again that the history store had lost"
          action: "Look for a lifecycle rule or a program that deletes from the prefix, and run `felixctl history verify`."
      - alert: FelixHistoryDeletionPaused
        expr: felix_history_shards_paused > 0
        for: 1h
        labels: { severity: warn }
        annotations:
          summary: "{{ $value }} shards delete nothing from the history store after a loss or a repair"
          action: "Find them with `felixctl doctor`, copy what you need, and run `felixctl history resume STREAM`."
      - alert: FelixHistoryNotDeleted
        expr: felix_history_deletion_refused == 1
        for: 5m
        labels: { severity: warn }
        annotations:
          summary: "the history store keeps records that were deleted, because it refuses the deletions of {{ $labels.instance }}"
          action: "Run `felixctl doctor`, which gives the store's answer. Let the brokers delete objects, or remove the lock."
      - alert: FelixStorageQuotaNearlyUsed
        expr: max by (tenant, namespace) (felix_tenant_storage_quota_used_ratio) > 0.9
        for: 5m
        labels: { severity: warn }
        annotations:
          summary: "{{ $labels.tenant }}/{{ $labels.namespace }} uses {{ $value | humanizePercentage }} of its storage quota"
          action: "See `felixctl quota usage`. Lower a retention, delete something, or raise the quota; new records are refused at 100 %."
      - alert: FelixLedgerTakesNoWrites
        expr: max(felix_controlplane_ledger_ready) == 0
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "no control plane can change anything; what runs goes on"
          action: "Start the members that are down, or check the database. The control plane's /ready says why."
      - alert: FelixBrokerLagsTheCatalogue
        expr: scalar(max(felix_controlplane_revision)) - felix_broker_catalogue_revision > 0
        for: 2m
        labels: { severity: warn }
        annotations:
          summary: "{{ $labels.instance }} follows the catalogue no more"
          action: "Check that this broker reaches the control plane. Its log says why it does not."
      - alert: FelixCredentialNotRenewed
        expr: >-
          increase(felix_broker_node_credential_failures_total[15m]) > 0
          or increase(felix_kafka_node_credential_failures_total[15m]) > 0
        for: 5m
        labels: { severity: warn }
        annotations:
          summary: "{{ $labels.instance }} cannot renew its credential and will learn nothing new"
          action: "Read its log. A host keeps trying by itself; give any other server a new credential."
      - alert: FelixCertificateExpires
        expr: (felix_broker_certificate_expiry_timestamp_seconds > 0) - time() < 7 * 86400
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "the certificate of {{ $labels.instance }} expires within a week"
          action: "Replace the file; no restart is needed. A host renews its own, so read that host's log."
      - alert: FelixMemoryLow
        expr: felix_broker_memory_bytes / (felix_broker_memory_limit_bytes > 0) > 0.9
        for: 5m
        labels: { severity: warn }
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its memory"
          action: "Give it more memory, or add a broker."
      - alert: FelixOpenFilesLow
        expr: felix_broker_open_files / (felix_broker_open_files_limit > 0) > 0.9
        for: 5m
        labels: { severity: warn }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of its allowed files open"
          action: "Raise LimitNOFILE or `ulimit -Hn`, and restart it."
      - alert: FelixClockOff
        expr: abs(felix_broker_clock_skew_seconds) > 0
        for: 1m
        labels: { severity: warn }
        annotations:
          summary: "the clock of {{ $labels.instance }} is off by {{ $value | humanizeDuration }}"
          action: "Synchronise it with NTP. A single node follows the new time ten minutes after the jump."
      - alert: FelixDeadLetters
        expr: felix_group_dead_letters > 0
        for: 5m
        labels: { severity: warn }
        annotations:
          summary: "{{ $value }} records were set aside: see `felixctl group dead-letters`"
          action: "List them with `felixctl group dead-letters ls`, fix the worker, then redrive or discard them."
      - alert: FelixQueueHasNoWorker
        expr: >-
          sum by (queue) (felix_queue_jobs{state=~"waiting|retrying"}) > 0
          unless sum by (queue) (felix_queue_jobs{state="running"}) > 0
          unless sum by (queue) (felix_queue_workers_waiting) > 0
          unless sum by (queue) (increase(felix_queue_run_seconds_count[2m])) > 0
          unless sum by (queue) (felix_queue_paused) > 0
        for: 5m
        labels: { severity: warn }
        annotations:
          summary: "{{ $value }} jobs wait in queue {{ $labels.queue }}, and no worker takes them"
          action: "Start its workers, or read their logs. If the jobs are meant to wait, run `felixctl queue pause QUEUE`."
      # It compares with the highest count of an earlier period, because a failover leaves a gap in the series.
      - alert: FelixQueueNewDeadLetters
        expr: >-
          sum by (queue) (felix_queue_jobs{state="dead"})
          - (max_over_time(sum by (queue) (felix_queue_jobs{state="dead"})[10m:1m] offset 15m)
          or 0 * sum by (queue) (felix_queue_jobs{state="dead"})) > 0
        for: 1m
        labels: { severity: warn }
        annotations:
          summary: "queue {{ $labels.queue }} has {{ $value }} more dead letters than 15 minutes ago"
          action: "See their errors with `felixctl queue jobs QUEUE --state dead`, fix the cause, and run `felixctl queue retry QUEUE ID`."
      - alert: FelixTransactionHanging
        expr: felix_transactions_hanging > 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "a transaction that no coordinator will end stops readers on {{ $labels.instance }}"
          action: "The broker's log names the stream. Run `felixctl transaction abort --hanging STREAM`."
      - alert: FelixTransactionOld
        expr: felix_transaction_oldest_age_seconds > 900
        labels: { severity: warn }
        annotations:
          summary: "readers on {{ $labels.instance }} have waited over 15 minutes for an open transaction"
          action: "Find it with `felixctl transaction ls`. Fix its producer, or run `felixctl transaction abort ID`."
      - alert: FelixPublishSlow
        expr: histogram_quantile(0.99, sum by (le) (rate(felix_broker_publish_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels: { severity: warn }
        annotations:
          summary: "one publish in a hundred takes longer than a quarter of a second"
          action: "Check disk latency and replica lag. Run `felixctl shard rebalance` if one broker leads most shards."
      - alert: FelixBrowsersTooSlow
        expr: rate(felix_gateway_browsers_slow_total[5m]) > 1
        for: 10m
        labels: { severity: warn }
        annotations:
          summary: "the gateway gives up on browsers that do not keep up"
          action: "Send fewer or smaller events to browsers, or check the network in front of the gateway."
  # A control plane that takes no writes has an old view of the cluster, so the rules about outages leave it out.
  - name: felix-cluster
    rules:
      - alert: FelixShardsUnavailable
        expr: >-
          max(felix_cluster_shards_unavailable and ignoring (kind) felix_controlplane_ledger_ready == 1) > 0
          or (max(felix_broker_shards_unavailable) > 0
          unless max(felix_cluster_shards_unknown and ignoring (kind) felix_controlplane_ledger_ready == 1) == 0)
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $value }} shards cannot serve"
          action: "Run `felixctl doctor`, which gives the reason and the command. Use `shard promote` only if disks are lost."
      - alert: FelixShardsRefuseWrites
        expr: max(felix_cluster_shards_full and ignoring (kind) felix_controlplane_ledger_ready == 1) > 0
        labels: { severity: page }
        annotations:
          summary: "{{ $value }} shards refuse writes for lack of space"
          action: "Grow the disks that `felixctl doctor` names, or run `felixctl stream set STREAM --retention-size SIZE`."
      - alert: FelixShardsNotReported
        expr: max(felix_cluster_shards_unknown) > 0
        for: 5m
        labels: { severity: warn }
        annotations:
          summary: "the leaders of {{ $value }} shards do not report on them"
          action: "Run `felixctl doctor`. Finish the upgrade, or read the log of the broker that it names."
      - alert: FelixRecordsSetAside
        expr: max(felix_cluster_brokers_with_records_set_aside) > 0
        labels: { severity: page }
        annotations:
          summary: "{{ $value }} brokers cut acknowledged records from a log and kept them"
          action: "`felixctl doctor` names the directories. Publish again what you need, then delete them."
      - alert: FelixDataLost
        expr: felix_broker_losses > 0
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} lists acknowledged data that no copy has any more"
          action: "`felixctl doctor` names it. Publish again what you need, then delete losses.txt in that broker's data directory."
      - alert: FelixReplicasDiverged
        expr: felix_broker_logs_diverged > 0
        labels: { severity: page }
        annotations:
          summary: "the replicas of {{ $value }} logs led by {{ $labels.instance }} hold different records"
          action: "That broker's log names the shard and the followers. Replace the odd copy: see Troubleshooting in docs/operating.md."
      - alert: FelixBrokerDown
        expr: max(felix_cluster_brokers_down and ignoring (kind) felix_controlplane_ledger_ready == 1) > 0
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $value }} brokers are down"
          action: "Start them. If one is lost for good, run `felixctl cluster invite --replace NAME`."
      - alert: FelixBrokerImpaired
        expr: max(felix_cluster_brokers_impaired) > 0
        for: 5m
        labels: { severity: warn }
        annotations:
          summary: "{{ $value }} brokers have a closed port, a slow link or a slow disk"
          action: "Run `felixctl doctor`, which names the host and the cause."
      - alert: FelixShardsUnderReplicated
        expr: max(felix_cluster_shards_under_replicated) > 0 or max(felix_broker_shards_under_replicated) > 0
        for: 15m
        labels: { severity: warn }
        annotations:
          summary: "{{ $value }} shards lack a current copy"
          action: "Run `felixctl doctor`, which gives the reason and the command."
      - alert: FelixReplicaLags
        expr: felix_broker_replication_lag_records > 100000
        for: 10m
        labels: { severity: warn }
        annotations:
          summary: "a replica is {{ $value }} records behind {{ $labels.instance }}"
          action: "Check the disks of the other brokers and the network to them."
      - alert: FelixPeerUnreachable
        expr: felix_broker_peers - felix_broker_peers_connected > scalar(max(felix_cluster_brokers_down))
        for: 5m
        labels: { severity: warn }
        annotations:
          summary: "{{ $labels.instance }} cannot reach brokers that are live"
          action: "Open the peer port, TCP 5001 on a host, between all brokers."
      - alert: FelixMovesStuck
        expr: max(felix_cluster_moves_stuck) > 0
        for: 5m
        labels: { severity: warn }
        annotations:
          summary: "{{ $value }} moves make no progress"
          action: "Run `felixctl doctor` for the reason. Mend it, or run `felixctl shard cancel`."
      - alert: FelixMovesTakeLong
        expr: max(felix_cluster_moves) > 0
        for: 6h
        labels: { severity: warn }
        annotations:
          summary: "shards have been moving for six hours"
          action: "Check their progress with `felixctl shard moves`. Resume them if they are paused, or cancel them."
      - alert: FelixMemberMissing
        expr: sum(felix_controlplane_ledger_ready{kind="raft"}) < max(felix_meta_raft_voters)
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "a member of the control plane is missing"
          action: "Find it with `felixctl doctor`, and start or replace its host before another fails."
