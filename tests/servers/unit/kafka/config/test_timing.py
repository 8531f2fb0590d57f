"""Timeouts and intervals of brokers and controllers take effect, on both topologies. Virtual time measures them."""

from collections.abc import Callable
from typing import Any

import pytest
from tests.servers.unit.kafka.client_requests import allocate_producer_ids, batch, create, produce
from tests.servers.unit.kafka.cluster_operations import partition_state
from tests.servers.unit.kafka.coordinator.group.group_requests import (
    commit,
    committed,
    consumer_heartbeat,
    coordinator,
    join,
)
from tests.servers.unit.kafka.coordinator.transaction.transactional_client import Producer
from tests.support.kafka_nodes import PORT, Client, Nodes

from lab.simulation.engine.network import ConnectionEnd
from quorate.common.time_units import SECOND
from quorate.servers.kafka.log.partition import PartitionLog
from quorate.servers.kafka.metadata.image import BROKER, GROUP
from quorate.servers.kafka.protocol import Api, ErrorCode, Message

pytestmark = pytest.mark.slow

INTERNAL_TOPICS = {
    "offsets_topic_num_partitions": 1,
    "offsets_topic_replication_factor": 1,
    "transaction_state_log_num_partitions": 1,
    "transaction_state_log_replication_factor": 1,
    "transaction_state_log_min_isr": 1,
}


class Cluster(Nodes):
    """Serving brokers, with the topic ``t`` on the first two. The first leads it and is not the active controller."""

    def __init__(self, controllers: int, size: int = 1, **values: Any) -> None:
        brokers = size if controllers else 0
        values = INTERNAL_TOPICS | values
        super().__init__(controllers or size, brokers=brokers, separate=bool(controllers), **values)
        self.serve()
        self.advance(0.1)
        self.brokers = sorted(list(self.nodes)[controllers:], key=lambda node: node == self.controller)
        self.create("t")

    @property
    def controller(self) -> int:
        """The active controller, or -1."""
        return next((number for number, node in self.nodes.items() if node.metadata.leader == number), -1)

    def client(self) -> Client:
        return Client(self, self.brokers[0])

    def create(self, topic: str) -> None:
        assignments = [{"partition_index": 0, "broker_ids": self.brokers[:2]}]
        create(self.client(), topic, num_partitions=-1, assignments=assignments)
        self.advance(0.1)

    def pause(self, node: int) -> None:
        self.machines[node].pause(self.scheduler.now + 3600 * SECOND)

    def restart(self, node: int) -> None:
        self.stop(node)
        self.start(node)
        self.serve()

    def seconds(self, condition: Callable[[], object]) -> float:
        """Return the time until ``condition()`` is true. It is checked ten times a second."""
        start = self.scheduler.now
        while not condition():
            assert self.scheduler.now - start < 100 * SECOND
            self.advance(0.1)
        return (self.scheduler.now - start) / SECOND


# ---- controllers


@pytest.mark.setting("broker.session.timeout.ms", "broker.heartbeat.interval.ms")
@pytest.mark.parametrize("timeout", [1, 12])
def test_silent_broker_is_fenced_after_its_session(controllers: int, timeout: int) -> None:
    cluster = Cluster(controllers, 3, broker_session_timeout_ms=timeout * 1000, broker_heartbeat_interval_ms=250)
    cluster.advance(1.5)
    assert partition_state(cluster).leader_epoch == 0
    cluster.pause(cluster.brokers[0])
    assert timeout - 0.25 <= cluster.seconds(lambda: partition_state(cluster).leader_epoch) <= timeout + 0.2


@pytest.mark.setting("controller.quorum.election.timeout.ms")
def test_silent_controller_is_replaced_after_the_election_timeout(controllers: int) -> None:
    cluster = Cluster(3 * controllers, 3 - 2 * controllers, **{"controller.quorum.election.timeout.ms": 4000})
    silent = cluster.controller
    cluster.pause(silent)
    del cluster.nodes[silent]
    assert 3 <= cluster.seconds(lambda: cluster.controller >= 0) <= 9


@pytest.mark.setting("auto.leader.rebalance.enable", "leader.imbalance.check.interval.seconds")
@pytest.mark.parametrize("enabled", [True, False])
def test_preferred_leader_returns(controllers: int, enabled: bool) -> None:
    cluster = Cluster(controllers, 3, auto_leader_rebalance_enable=enabled, leader_imbalance_check_interval_seconds=2)
    cluster.restart(cluster.brokers[0])
    cluster.advance(3)
    assert partition_state(cluster).leader == cluster.brokers[0 if enabled else 1]


@pytest.mark.setting("controlled.shutdown.enable")
@pytest.mark.parametrize("enabled", [True, False])
def test_leadership_moves_before_a_controlled_shutdown(controllers: int, enabled: bool) -> None:
    cluster = Cluster(controllers, 3, controlled_shutdown_enable=enabled)
    cluster.stop(cluster.brokers[0])
    assert partition_state(cluster).leader == cluster.brokers[1 if enabled else 0]
    assert cluster.seconds(lambda: partition_state(cluster).leader == cluster.brokers[1]) < 1


# ---- replication


def cut_replication(cluster: Cluster) -> None:
    """Block the traffic from the follower of ``t`` to its leader. Both still reach the controller."""
    leader, follower = (cluster.machines[node] for node in cluster.brokers[:2])
    cluster.network.block(follower, leader)


@pytest.mark.setting("replica.lag.time.max.ms")
def test_lagging_follower_leaves_the_isr(controllers: int) -> None:
    cluster = Cluster(controllers, 3, replica_lag_time_max_ms=2000)
    cut_replication(cluster)
    produce(cluster.client(), "t", batch("a"), acks=1)
    assert 1.5 <= cluster.seconds(lambda: len(partition_state(cluster).isr) == 1) <= 3.1


@pytest.mark.setting("replica.socket.timeout.ms")
def test_follower_gives_a_silent_connection_up(controllers: int) -> None:
    cluster = Cluster(controllers, 3, replica_socket_timeout_ms=2000)
    leader, follower = cluster.brokers[:2]
    [end] = [
        end
        for end in cluster.network.ends
        if end.machine is cluster.machines[follower] and end.peer == (cluster.address(leader), PORT)
    ]
    cut_replication(cluster)
    assert 2 <= cluster.seconds(lambda: not end.open) <= 2.6


@pytest.mark.setting("replica.fetch.backoff.ms")
def test_follower_reconnects_after_its_backoff(controllers: int) -> None:
    cluster = Cluster(controllers, 3, replica_fetch_backoff_ms=100)
    leader = cluster.nodes[cluster.brokers[0]].broker
    assert leader is not None
    leader.connections.quotas.configure(lambda name: 0 if name == "max.connections" else leader.config.get(name))
    attempts: list[ConnectionEnd] = []
    cluster.network.on_connection = lambda client, server: attempts.append(client)
    for end in [end for end in cluster.network.ends if end.peer == (cluster.address(cluster.brokers[0]), PORT)]:
        cluster.network.reset(end)
    cluster.advance(2)
    assert 18 <= len(attempts) <= 24, "the backoff doubles from 20 ms up to the setting"


@pytest.mark.setting("replica.high.watermark.checkpoint.interval.ms")
def test_high_watermark_is_checkpointed(controllers: int) -> None:
    cluster = Cluster(controllers, replica_high_watermark_checkpoint_interval_ms=300)
    disk = cluster.files(cluster.brokers[0]).durable
    produce(cluster.client(), "t", batch("a"))
    name = "replication-offset-checkpoint"
    assert cluster.seconds(lambda: disk().exists(name) and b"t 0 1\n" in disk().read(name)) <= 0.4


@pytest.mark.setting("quorate.log.scrub.bytes.per.second")
def test_scrubber_keeps_to_its_rate(controllers: int) -> None:
    cluster = Cluster(controllers, quorate_log_scrub_bytes_per_second=5000, log_initial_task_delay_ms=1000)
    broker = cluster.nodes[cluster.brokers[0]].broker
    assert broker is not None
    scrubber = broker.directories[0].scrubber
    produce(cluster.client(), "t", batch("a" * 10_000))
    cluster.until(lambda: scrubber.bytes_read > 0)
    assert 2 <= cluster.seconds(lambda: scrubber.passes) <= 2.2


# ---- groups


@pytest.mark.setting("group.initial.rebalance.delay.ms")
def test_first_rebalance_is_delayed(controllers: int) -> None:
    cluster = Cluster(controllers, group_initial_rebalance_delay_ms=1500)
    client = coordinator(cluster, "g", cluster.brokers[0])
    start = cluster.scheduler.now
    assert join(client, "g")["error_code"] == 0
    assert 1.5 <= (cluster.scheduler.now - start) / SECOND <= 1.6


def describe(client: Client) -> Message:
    [group] = client.request(Api.CONSUMER_GROUP_DESCRIBE, 1, group_ids=["g"])["groups"]
    assert group["error_code"] == 0
    return group  # type: ignore[no-any-return]


@pytest.mark.setting("group.consumer.session.timeout.ms", "consumer.session.timeout.ms")
@pytest.mark.parametrize(("own", "reloaded"), [(False, False), (True, False), (True, True)])
def test_silent_consumer_is_removed(controllers: int, own: bool, reloaded: bool) -> None:
    """The group's own timeout also applies to the members that a new coordinator has loaded."""
    cluster = Cluster(
        controllers,
        group_consumer_session_timeout_ms=2000,
        group_consumer_min_session_timeout_ms=2000,
        group_consumer_heartbeat_interval_ms=500,
    )
    if own:
        configs = [{"name": "consumer.session.timeout.ms", "config_operation": 0, "value": "4000"}]
        rows = [{"resource_type": GROUP, "resource_name": "g", "configs": configs}]
        cluster.client().request(Api.INCREMENTAL_ALTER_CONFIGS, 1, resources=rows)
    assert consumer_heartbeat(coordinator(cluster, "g", cluster.brokers[0]), "a")["error_code"] == 0
    if reloaded:
        cluster.restart(cluster.brokers[0])
    client = coordinator(cluster, "g", cluster.brokers[0])
    assert cluster.seconds(lambda: not describe(client)["members"]) == pytest.approx(4 if own else 2, abs=0.3)


@pytest.mark.setting("group.consumer.assignment.interval.ms", "consumer.assignment.interval.ms")
@pytest.mark.parametrize(
    ("type_", "resource", "name"),
    [
        (0, "", ""),
        (BROKER, "", "group.consumer.assignment.interval.ms"),
        (GROUP, "g", "consumer.assignment.interval.ms"),
    ],
    ids=["file", "cluster", "group"],
)
def test_assignments_keep_their_interval(controllers: int, type_: int, resource: str, name: str) -> None:
    cluster = Cluster(controllers, group_consumer_assignment_interval_ms=2000)
    if name:
        configs = [{"name": name, "config_operation": 0, "value": "3000"}]
        rows = [{"resource_type": type_, "resource_name": resource, "configs": configs}]
        cluster.client().request(Api.INCREMENTAL_ALTER_CONFIGS, 1, resources=rows)
    client = coordinator(cluster, "g", cluster.brokers[0])
    epoch = consumer_heartbeat(client, "a")["member_epoch"]
    assert consumer_heartbeat(client, "b")["member_epoch"] == epoch
    waited = cluster.seconds(lambda: consumer_heartbeat(client, "b", epoch)["member_epoch"] > epoch)
    assert waited == pytest.approx(3 if name else 2, abs=0.2)


@pytest.mark.setting("group.consumer.assignors")
def test_first_assignor_is_the_default(controllers: int) -> None:
    cluster = Cluster(controllers, group_consumer_assignors=["range", "uniform"])
    client = coordinator(cluster, "g", cluster.brokers[0])
    consumer_heartbeat(client, "a")
    assert describe(client)["assignor_name"] == "range"


@pytest.mark.setting("offsets.retention.minutes", "offsets.retention.check.interval.ms")
def test_offsets_expire(controllers: int) -> None:
    cluster = Cluster(controllers, offsets_retention_minutes=1, offsets_retention_check_interval_ms=2000)
    client = coordinator(cluster, "g", cluster.brokers[0])
    assert commit(client, "g", {0: 5}) == {0: 0}
    cluster.advance(59)
    assert committed(client, "g") == {0: 5}
    cluster.advance(4)
    assert committed(client, "g") == {}


# ---- both coordinators


@pytest.mark.setting("offsets.commit.timeout.ms", "request.timeout.ms")
def test_coordinator_writes_time_out(controllers: int) -> None:
    cluster = Cluster(controllers, 3, offsets_commit_timeout_ms=700, request_timeout_ms=1300)
    cluster.create("__consumer_offsets")
    cluster.create("__transaction_state")
    client = cluster.client()
    allocate_producer_ids(client)
    cut_replication(cluster)
    start = cluster.scheduler.now
    assert commit(client, "g", {0: 5}) == {0: ErrorCode.COORDINATOR_NOT_AVAILABLE}
    assert (cluster.scheduler.now - start) / SECOND == pytest.approx(0.7, abs=0.1)
    response = client.request(Api.INIT_PRODUCER_ID, 1, transactional_id="x", transaction_timeout_ms=1000)
    assert response["error_code"] == ErrorCode.COORDINATOR_NOT_AVAILABLE
    assert (cluster.scheduler.now - start) / SECOND == pytest.approx(2, abs=0.2)


@pytest.mark.setting("offsets.load.buffer.size", "transaction.state.log.load.buffer.size")
def test_coordinators_load_with_their_buffer_sizes(controllers: int, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Cluster(controllers, offsets_load_buffer_size=111, transaction_state_log_load_buffer_size=222)
    [node] = cluster.brokers
    assert commit(coordinator(cluster, "g", node), "g", {0: 5}) == {0: 0}
    assert Producer(cluster, node=node).begin() == 0
    reads = set()
    read = PartitionLog.read

    def recorded(log: PartitionLog, offset: int, max_bytes: int, *more: Any) -> None:
        reads.add((log.topic, max_bytes))
        read(log, offset, max_bytes, *more)

    monkeypatch.setattr(PartitionLog, "read", recorded)
    cluster.restart(node)
    cluster.advance(0.5)
    assert reads == {("__consumer_offsets", 111), ("__transaction_state", 222)}


@pytest.mark.setting("transaction.abort.timed.out.transaction.cleanup.interval.ms", "transactional.id.expiration.ms")
@pytest.mark.setting("transaction.remove.expired.transaction.cleanup.interval.ms")
def test_abandoned_transaction_is_aborted_and_its_id_expires(controllers: int) -> None:
    cluster = Cluster(
        controllers,
        transaction_abort_timed_out_transaction_cleanup_interval_ms=200,
        transaction_remove_expired_transaction_cleanup_interval_ms=300,
        transactional_id_expiration_ms=2000,
    )
    producer = Producer(cluster, node=cluster.brokers[0], timeout=1000)
    assert (producer.begin(), producer.add("t", 0)) == (0, 0)

    def states() -> list[str]:
        rows = producer.client.request(Api.LIST_TRANSACTIONS, 0)["transaction_states"]
        return [row["transaction_state"] for row in rows]

    assert 1 <= cluster.seconds(lambda: states() == ["CompleteAbort"]) <= 1.4
    assert 1.8 <= cluster.seconds(lambda: not states()) <= 2.5
