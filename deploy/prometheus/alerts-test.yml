rule_files: [alerts.yml]
evaluation_interval: 30s

tests:
  - name: an ensemble that loses a follower, and then its majority
    interval: 30s
    input_series:
      - {series: 'up{job="zookeeper", instance="one"}', values: "1x20"}
      - {series: 'up{job="zookeeper", instance="two"}', values: "1x4 0x15"}
      - {series: 'quorate_role{job="zookeeper", instance="one", role="leader"}', values: "1x12 0x7"}
      - {series: 'synced_followers{job="zookeeper", instance="one"}', values: "3x4 2x15"}
      - {series: 'synced_non_voting_followers{job="zookeeper", instance="one"}', values: "1x20"}
      - {series: 'quorum_size{job="zookeeper", instance="one"}', values: "3x20"}
    alert_rule_test:
      - {eval_time: 2m, alertname: FollowerMissing}
      - eval_time: 5m
        alertname: FollowerMissing
        exp_alerts:
          - exp_labels: {severity: warning, job: zookeeper, instance: one}
            exp_annotations:
              summary: "1 followers are in sync with the leader one"
              action: "`quorate status` shows the missing member. One more failure may stop the ensemble."
      - eval_time: 5m
        alertname: MemberDown
        exp_alerts:
          - exp_labels: {severity: warning, job: zookeeper, instance: two}
            exp_annotations:
              summary: "zookeeper: two is not responding"
              action: "Check its log. The service stays available while a majority of the members is up."
      - {eval_time: 6m, alertname: EnsembleWithoutLeader}
      - eval_time: 8m
        alertname: EnsembleWithoutLeader
        exp_alerts:
          - exp_labels: {severity: critical, job: zookeeper}
            exp_annotations:
              summary: "zookeeper has no leader and cannot serve requests"
              action: "Start a majority of the members, and check that their quorum and election ports are reachable."

  - name: a store without a leader, and a member behind the others
    interval: 30s
    input_series:
      - {series: 'quorate_ready{job="kv", instance="one"}', values: "1x4 0x15"}
      - {series: 'quorate_ready{job="kv", instance="two"}', values: "1x6 0x13"}
      - {series: 'quorate_paxos_decided_index{job="kv", instance="one"}', values: "50000x20"}
      - {series: 'quorate_paxos_applied_index{job="kv", instance="one"}', values: "50000x20"}
      - {series: 'quorate_paxos_decided_index{job="kv", instance="two"}', values: "100x20"}
      - {series: 'quorate_paxos_applied_index{job="kv", instance="two"}', values: "100x20"}
    alert_rule_test:
      - eval_time: 4m
        alertname: MemberNotReady
        exp_alerts:
          - exp_labels: {severity: warning, job: kv, instance: one}
            exp_annotations:
              summary: "kv: one runs, but no quorum confirms it, or it is catching up"
              action: "`quorate status` gives the reason and the remedy. Stop no other member meanwhile."
      - {eval_time: 3m, alertname: StoreWithoutLeader}
      - eval_time: 5m
        alertname: StoreWithoutLeader
        exp_alerts:
          - exp_labels: {severity: critical, job: kv}
            exp_annotations:
              summary: "kv has no leader and cannot accept writes"
              action: "Start a majority of the members, and check that they can reach each other's peer ports."
      - eval_time: 6m
        alertname: MemberBehind
        exp_alerts:
          - exp_labels: {severity: warning, job: kv, instance: two}
            exp_annotations:
              summary: "two is 49900 entries behind"
              action: "Check its CPU, disk and network."

  - name: sentinels without a majority
    interval: 30s
    input_series:
      - {series: 'quorate_sentinel_master_sentinels_usable{job="sentinel", instance="one", master="m"}', values: "3x4 1x15"}
      - {series: 'quorate_sentinel_master_sentinels{job="sentinel", instance="one", master="m"}', values: "3x20"}
      - {series: 'quorate_sentinel_master_o_down{job="sentinel", instance="one", master="m"}', values: "0x20"}
    alert_rule_test:
      - {eval_time: 6m, alertname: MasterDown}
      - {eval_time: 2m, alertname: SentinelsMissing}
      - eval_time: 5m
        alertname: SentinelsMissing
        exp_alerts:
          - exp_labels: {severity: critical, job: sentinel, instance: one, master: m}
            exp_annotations:
              summary: "one cannot reach a majority of the sentinels of m"
              action: "Failover is not possible. Start the sentinels, or run `SENTINEL RESET` to forget removed ones."

  - name: a master that loses one replica, and then the other
    interval: 30s
    input_series:
      - {series: 'quorate_sentinel_master_servers_down{job="sentinel", instance="one", master="m"}', values: "1x10 2x9"}
      - {series: 'quorate_sentinel_master_failover_possible{job="sentinel", instance="one", master="m"}', values: "0x20"}
      - {series: 'quorate_sentinel_master_failover_possible{job="sentinel", instance="two", master="m"}', values: "1x10 0x9"}
    alert_rule_test:
      - {eval_time: 5m, alertname: FailoverImpossible}
      - eval_time: 5m
        alertname: RedisServerDown
        exp_alerts:
          - exp_labels: {severity: warning, job: sentinel, master: m}
            exp_annotations:
              summary: "1 servers of the master m are down"
              action: "`SENTINEL HEALTH` lists them. Start them, or run `SENTINEL RESET` to forget removed ones."
      - eval_time: 8m
        alertname: FailoverImpossible
        exp_alerts:
          - exp_labels: {severity: critical, job: sentinel, master: m}
            exp_annotations:
              summary: "the master m would not be replaced if it failed"
              action: "`SENTINEL HEALTH` or `quorate status` gives the reason. See docs/servers/sentinel.md#health-checks."

  - name: a server that one sentinel reports as detached
    interval: 30s
    input_series:
      - {series: 'quorate_sentinel_master_servers_detached{job="sentinel", instance="one", master="m"}', values: "1x20"}
      - {series: 'quorate_sentinel_master_servers_detached{job="sentinel", instance="two", master="m"}', values: "0x20"}
    alert_rule_test:
      - {eval_time: 4m, alertname: RedisServerDetached}
      - eval_time: 6m
        alertname: RedisServerDetached
        exp_alerts:
          - exp_labels: {severity: warning, job: sentinel, master: m}
            exp_annotations:
              summary: "1 servers respond but do not replicate the master m"
              action: "`SENTINEL HEALTH` lists them, and the logs give the reason. One of them may be a second master."

  - name: a Kafka cluster that loses brokers
    interval: 30s
    input_series:
      - {series: 'kafka_controller_kafkacontroller_offlinepartitionscount{job="kafka", instance="one"}', values: "0x12 4x7"}
      - {series: 'kafka_controller_kafkacontroller_activecontrollercount{job="kafka", instance="one"}', values: "1x12 0x7"}
      - {series: 'kafka_server_replicamanager_underreplicatedpartitions{job="kafka", instance="one"}', values: "0x2 8x17"}
      - {series: 'kafka_server_replicamanager_underminisrpartitioncount{job="kafka", instance="one"}', values: "0x12 8x7"}
    alert_rule_test:
      - {eval_time: 2m, alertname: PartitionsUnderReplicated}
      - {eval_time: 6m, alertname: PartitionsOffline}
      - {eval_time: 6m, alertname: ClusterWithoutController}
      - {eval_time: 6m, alertname: WritesRefused}
      - eval_time: 8m
        alertname: PartitionsUnderReplicated
        exp_alerts:
          - exp_labels: {severity: warning, job: kafka, instance: one}
            exp_annotations:
              summary: "8 partitions that one leads have replicas out of sync"
              action: "A broker is down, or its disk or network is too slow for the write rate."
      - eval_time: 8m
        alertname: PartitionsOffline
        exp_alerts:
          - exp_labels: {severity: critical, job: kafka}
            exp_annotations:
              summary: "4 partitions of kafka have no leader that serves"
              action: "Start their replicas' brokers. `quorate status` names the cause."
      - eval_time: 8m
        alertname: ClusterWithoutController
        exp_alerts:
          - exp_labels: {severity: critical, job: kafka}
            exp_annotations:
              summary: "kafka has 0 active controllers, expected 1"
              action: "Failed brokers are not replaced. Start a majority of the controllers, and check the network."
      - eval_time: 8m
        alertname: WritesRefused
        exp_alerts:
          - exp_labels: {severity: critical, job: kafka, instance: one}
            exp_annotations:
              summary: "one rejects writes with acks=all to 8 partitions"
              action: "They have fewer in-sync replicas than min.insync.replicas. Start the brokers that are missing."

  # One relay loses its database. Two others report the same backlog, which gives one alert.
  - interval: 1m
    input_series:
      - {series: 'quorate_outbox_up{job="outbox", instance="one"}', values: "1 1 0 0 0"}
      - {series: 'quorate_outbox_oldest_pending_age_seconds{job="outbox", instance="two"}', values: "0 1 61 121 181"}
      - {series: 'quorate_outbox_failing_events{job="outbox", instance="two"}', values: "0 0 2 2 2"}
      - {series: 'quorate_outbox_failing_events{job="outbox", instance="three"}', values: "0 0 2 2 2"}
    alert_rule_test:
      - {eval_time: 1m, alertname: OutboxUnreachable}
      - {eval_time: 1m, alertname: OutboxDelayed}
      - {eval_time: 1m, alertname: OutboxEventsFailing}
      - eval_time: 4m
        alertname: OutboxUnreachable
        exp_alerts:
          - exp_labels: {severity: warning, job: outbox, instance: one}
            exp_annotations:
              summary: "one is down, or cannot read its outbox"
              action: "Check the relay and its database. Events wait in the table until a relay publishes them."
      - eval_time: 4m
        alertname: OutboxDelayed
        exp_alerts:
          - exp_labels: {severity: critical, job: outbox}
            exp_annotations:
              summary: "an event of outbox has waited for 3m 1s"
              action: "No relay runs, or Kafka is down or too slow. A relay's log and /health give the reason."
      - eval_time: 4m
        alertname: OutboxEventsFailing
        exp_alerts:
          - exp_labels: {severity: critical, job: outbox}
            exp_annotations:
              summary: "the relay cannot publish 2 events of outbox, which block their keys"
              action: "`quorate outbox status` shows the errors. Remove their cause, or discard the events."
