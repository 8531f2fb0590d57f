# Alerts on the metrics that Quorate's servers export at /metrics. The jobs in prometheus.yml must be named zookeeper,
# kv, sentinel and kafka (see docs/servers/operations.md#metrics).
# alerts-test.yml tests when the alerts fire: promtool test rules alerts-test.yml

groups:
  - name: quorate
    rules:
      - alert: MemberDown
        expr: up{job=~"zookeeper|kv|sentinel|kafka"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} is not responding"
          action: "Check its log. The service stays available while a majority of the members is up."
      - alert: MemberNotReady
        expr: quorate_ready == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} runs, but no quorum confirms it, or it is catching up"
          action: "`quorate status` gives the reason and the remedy. Stop no other member meanwhile."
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
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptor limit"
          action: "It will soon reject connections. Raise LimitNOFILE, or find the client that opens too many."

  - name: zookeeper
    rules:
      - alert: EnsembleWithoutLeader
        expr: sum by (job) (quorate_role{role=~"leader|standalone"}) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no leader and cannot serve requests"
          action: "Start a majority of the members, and check that their quorum and election ports are reachable."
      - alert: TwoEnsembles
        expr: sum by (job) (quorate_role{role=~"leader|standalone"}) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has {{ $value }} leaders, whose clients see different data"
          action: "Run `quorate status` with all members, and stop those of the wrong ensemble."
      - alert: FollowerMissing
        expr: synced_followers - synced_non_voting_followers < quorum_size - 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} followers are in sync with the leader {{ $labels.instance }}"
          action: "`quorate status` shows the missing member. One more failure may stop the ensemble."
      - alert: EnsembleDiskSlow
        expr: rate(fsynctime_sum[5m]) / rate(fsynctime_count[5m]) > 100
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "an fsync takes {{ $value | humanize }} ms on {{ $labels.instance }}"
          action: "Every write waits for it. Put dataLogDir on a dedicated disk."
      - alert: RequestsPileUp
        expr: outstanding_requests > 500
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} requests are outstanding on {{ $labels.instance }}"
          action: "The server throttles clients when globalOutstandingLimit is reached."
      - alert: TreesDiffer
        expr: digest_mismatches_count > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has a data tree that differs from the leader's"
          action: "Stop that member, keep a copy of its data directory for a bug report, and restart it empty."
      - alert: SnapshotsFail
        expr: increase(snapshot_error_count[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot write snapshots"
          action: "Its log grows until the disk is full. A snapshot needs twice its size in free space."

  - name: kv
    rules:
      - alert: StoreWithoutLeader
        expr: max by (job) (quorate_ready{job="kv"}) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no leader and cannot accept writes"
          action: "Start a majority of the members, and check that they can reach each other's peer ports."
      - alert: MemberBehind
        expr: max without (instance) (quorate_paxos_decided_index) - on (job) group_right () quorate_paxos_applied_index > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is {{ $value }} entries behind"
          action: "Check its CPU, disk and network."
      - alert: StoreDiskSlow
        expr: rate(quorate_journal_sync_seconds_total[5m]) / rate(quorate_journal_syncs_total[5m]) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "an fsync takes {{ $value | humanizeDuration }} on {{ $labels.instance }}"
          action: "Every write waits for it. Put the member's data_dir on a faster disk."
      - alert: TransactionsStayPrepared
        expr: min_over_time(quorate_kv_intents[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has had prepared transactions for 15 minutes"
          action: "Their keys are locked. See `quorate txn list`. A coordinator or `quorate txn sweep` resolves them."

  - name: sentinel
    rules:
      - alert: MasterDown
        expr: max by (job, master) (quorate_sentinel_master_o_down) == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "the sentinels cannot fail over the master {{ $labels.master }}"
          action: "A failover requires a majority of the sentinels and an up-to-date replica."
      - alert: FailoverImpossible
        expr: max by (job, master) (quorate_sentinel_master_failover_possible) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "the master {{ $labels.master }} would not be replaced if it failed"
          action: "`SENTINEL HEALTH` or `quorate status` gives the reason. See docs/servers/sentinel.md#health-checks."
      - alert: RedisServerDown
        expr: min by (job, master) (quorate_sentinel_master_servers_down) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} servers of the master {{ $labels.master }} are down"
          action: "`SENTINEL HEALTH` lists them. Start them, or run `SENTINEL RESET` to forget removed ones."
      - alert: RedisServerDetached
        expr: max by (job, master) (quorate_sentinel_master_servers_detached) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} servers respond but do not replicate the master {{ $labels.master }}"
          action: "`SENTINEL HEALTH` lists them, and the logs give the reason. One of them may be a second master."
      - alert: SentinelsMissing
        expr: quorate_sentinel_master_sentinels_usable <= quorate_sentinel_master_sentinels / 2
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot reach a majority of the sentinels of {{ $labels.master }}"
          action: "Failover is not possible. Start the sentinels, or run `SENTINEL RESET` to forget removed ones."
      - alert: SentinelForgets
        expr: increase(quorate_sentinel_state_write_failures_total[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write its state"
          action: "It does not vote until it can. Check the permissions and free space of its directory."

  - name: kafka
    rules:
      - alert: PartitionsOffline
        expr: max by (job) (kafka_controller_kafkacontroller_offlinepartitionscount) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.job }} have no leader that serves"
          action: "Start their replicas' brokers. `quorate status` names the cause."
      - alert: ClusterWithoutController
        expr: sum by (job) (kafka_controller_kafkacontroller_activecontrollercount) != 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has {{ $value }} active controllers, expected 1"
          action: "Failed brokers are not replaced. Start a majority of the controllers, and check the network."
      - alert: WritesRefused
        expr: kafka_server_replicamanager_underminisrpartitioncount > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} rejects writes with acks=all to {{ $value }} partitions"
          action: "They have fewer in-sync replicas than min.insync.replicas. Start the brokers that are missing."
      - alert: PartitionsUnderReplicated
        expr: kafka_server_replicamanager_underreplicatedpartitions > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions that {{ $labels.instance }} leads have replicas out of sync"
          action: "A broker is down, or its disk or network is too slow for the write rate."
      - alert: RecordsLost
        expr: increase(kafka_controller_controllerstats_uncleanleaderelections_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "an out-of-sync replica was elected leader of a partition of {{ $labels.job }}"
          action: "Acknowledged records may be lost. Check for unclean.leader.election.enable=true."
      - alert: LogDirectoryOffline
        expr: kafka_log_logmanager_offlinelogdirectorycount > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has lost {{ $value }} of its log directories"
          action: "Check its log. Replace the disk and restart the broker, which then restores its replicas."
      - alert: ReplicaDamaged
        expr: quorate_kafka_damaged_replicas > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} damaged replicas that no other broker has repaired"
          action: "Its log names the files. Start the other replicas' brokers, or see docs/servers/kafka.md#damaged-files."
      - alert: BrokerBusy
        expr: kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent < 0.2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is idle only {{ $value | humanizePercentage }} of the time"
          action: "Requests will soon queue. Add brokers, or move partitions away with `kafka-reassign-partitions`."

  # Every relay of an outbox reports the same numbers, so give each outbox a job of its own (see docs/fix/outbox.md).
  - name: outbox
    rules:
      - alert: OutboxUnreachable
        expr: quorate_outbox_up == 0 or up{job=~"outbox.*"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is down, or cannot read its outbox"
          action: "Check the relay and its database. Events wait in the table until a relay publishes them."
      - alert: OutboxDelayed
        expr: max by (job) (quorate_outbox_oldest_pending_age_seconds) > 60
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "an event of {{ $labels.job }} has waited for {{ $value | humanizeDuration }}"
          action: "No relay runs, or Kafka is down or too slow. A relay's log and /health give the reason."
      - alert: OutboxEventsFailing
        expr: max by (job) (quorate_outbox_failing_events) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "the relay cannot publish {{ $value }} events of {{ $labels.job }}, which block their keys"
          action: "`quorate outbox status` shows the errors. Remove their cause, or discard the events."
