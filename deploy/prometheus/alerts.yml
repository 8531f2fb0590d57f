# Alerts over what Quorate's servers show under /metrics. The jobs of prometheus.yml are called zookeeper, kv, sentinel and kafka (docs/operations.md).
# deploy/prometheus/alerts-test.yml says when each one fires: promtool test rules alerts-test.yml

groups:
  - name: quorate
    rules:
      - alert: MemberDown
        expr: up{job=~"zookeeper|kv|sentinel|kafka"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} does not answer"
          action: "Look at its log. The others serve while they are a majority."
      - alert: InternalErrors
        expr: increase(quorate_internal_errors_total[5m]) >= 3
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} has repeated internal errors"
          action: "Requests or background jobs fail because of a bug. Its log has the tracebacks; please report them."
      - alert: FilesRunOut
        expr: process_open_fds{job=~"zookeeper|kv|sentinel|kafka"} / process_max_fds > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has opened {{ $value | humanizePercentage }} of the files and connections that it may"
          action: "It will refuse clients. Raise LimitNOFILE, or look for a client that opens too many."

  - name: zookeeper
    rules:
      - alert: EnsembleWithoutLeader
        expr: sum by (job) (quorate_role{role=~"leader|standalone"}) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no leader and serves nobody"
          action: "Start members until a majority runs, and check that they reach each other's quorum and election ports."
      - alert: FollowerMissing
        expr: synced_followers < quorum_size - 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} followers are in step with {{ $labels.instance }}, which leads"
          action: "`quorate status` shows who is missing. One more loss may stop the ensemble."
      - alert: EnsembleDiskSlow
        expr: rate(fsynctime_sum[5m]) / rate(fsynctime_count[5m]) > 100
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "a sync takes {{ $value | humanize }} ms on {{ $labels.instance }}"
          action: "Every write waits for it. Give dataLogDir a disk of its own."
      - alert: RequestsPileUp
        expr: outstanding_requests > 500
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} requests wait at {{ $labels.instance }}"
          action: "From globalOutstandingLimit on clients are made to wait."
      - alert: TreesDiffer
        expr: digest_mismatches_count > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} holds another tree than its leader"
          action: "Stop that member, keep a copy of its data folder for a bug report, and start it with an empty one."
      - alert: SnapshotsFail
        expr: increase(snapshot_error_count[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot write snapshots"
          action: "Its log grows until the disk is full. A snapshot needs twice its size of free room."

  - name: kv
    rules:
      - alert: ShardWithoutLeader
        expr: max by (job, group) (quorate_paxos_leader) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "shard {{ $labels.group }} of {{ $labels.job }} has no leader and takes no writes"
          action: "Start members until a majority runs, and check that they reach each other's peer ports."
      - alert: MemberBehind
        expr: max without (instance) (quorate_paxos_decided_index) - on (job, group) group_right () quorate_paxos_applied_index > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is {{ $value }} entries behind in shard {{ $labels.group }}"
          action: "Look at its processor, disk and network."
      - alert: StoreDiskSlow
        expr: rate(quorate_journal_sync_seconds_total[5m]) / rate(quorate_journal_syncs_total[5m]) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "a sync takes {{ $value | humanizeDuration }} on {{ $labels.instance }}"
          action: "Every write waits for it. Give the member's data_dir a faster disk."
      - alert: TransactionsStayPrepared
        expr: min_over_time(quorate_kv_intents[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "shard {{ $labels.group }} has had prepared transactions for 15 minutes"
          action: "Their keys are locked. `quorate txn list` shows them; a coordinator or `quorate txn sweep` ends them."

  - name: sentinel
    rules:
      - alert: MasterDown
        expr: max by (job, master) (quorate_sentinel_master_o_down) == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "the sentinels cannot replace the master {{ $labels.master }}"
          action: "A failover takes a majority of the sentinels, and a replica that is up to date."
      - alert: MasterWithoutReplica
        expr: max by (job, master) (quorate_sentinel_master_replicas_usable) == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "no replica could take the place of the master {{ $labels.master }}"
          action: "Start one."
      - alert: SentinelsMissing
        expr: quorate_sentinel_master_sentinels_usable <= quorate_sentinel_master_sentinels / 2
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} sees no majority of the sentinels of {{ $labels.master }}"
          action: "There would be no failover. Start sentinels, or `SENTINEL RESET` those that were removed for good."
      - alert: SentinelForgets
        expr: increase(quorate_sentinel_state_write_failures_total[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write its state"
          action: "It votes for nobody until it can. Check its folder's rights and free room."

  - name: kafka
    rules:
      - alert: PartitionsOffline
        expr: max by (job) (kafka_controller_kafkacontroller_offlinepartitionscount) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.job }} have no leader and serve nobody"
          action: "Start the brokers that have their replicas. `kafka-topics --describe --unavailable-partitions` names them."
      - alert: ClusterWithoutController
        expr: sum by (job) (kafka_controller_kafkacontroller_activecontrollercount) != 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has {{ $value }} active controllers, expected 1"
          action: "Without one nothing replaces a broker that dies. Start controllers until a majority runs, and check that they reach each other."
      - alert: WritesRefused
        expr: kafka_server_replicamanager_underminisrpartitioncount > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses writes with acks=all to {{ $value }} partitions"
          action: "They have fewer in-sync replicas than min.insync.replicas. Start the brokers that are missing."
      - alert: PartitionsUnderReplicated
        expr: kafka_server_replicamanager_underreplicatedpartitions > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions that {{ $labels.instance }} leads have replicas out of sync"
          action: "A broker is down, or its disk or network is too slow for what is written."
      - alert: RecordsLost
        expr: increase(kafka_controller_controllerstats_uncleanleaderelections_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "a replica that was out of sync leads a partition of {{ $labels.job }}"
          action: "Records that were acknowledged may be missing. Look for unclean.leader.election.enable=true."
      - alert: LogDirectoryOffline
        expr: kafka_log_logmanager_offlinelogdirectorycount > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has lost {{ $value }} of its log directories"
          action: "Its log says why. Replace the disk and start the broker again: it copies its replicas from the others."
      - alert: ReplicaDamaged
        expr: quorate_kafka_damaged_replicas > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} damaged replicas that no other broker has repaired"
          action: "Its log names the files. Start the other replicas' brokers, or see 'Damaged files' in docs/kafka.md."
      - alert: BrokerBusy
        expr: kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent < 0.2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is idle for {{ $value | humanizePercentage }} of its time"
          action: "Clients wait soon. Add brokers, or move partitions away with `kafka-reassign-partitions`."
