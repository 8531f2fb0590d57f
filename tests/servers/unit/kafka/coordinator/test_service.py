"""Tests for both coordinators of a broker together: how they begin, and how they stop."""

import pytest
from tests.servers.unit.kafka.coordinator.coordinator_bench import error
from tests.servers.unit.kafka.coordinator.group.group_calls import GroupBench, commit
from tests.servers.unit.kafka.coordinator.transaction.transaction_bench import add, describe
from tests.support.kafka_nodes import Client, Nodes

from quorate.servers.kafka.coordinator.internal_topics import OFFSETS_TOPIC, STATE_TOPIC
from quorate.servers.kafka.coordinator.transaction.metadata import EMPTY
from quorate.servers.kafka.metadata.image import TOPIC, MetadataDelta
from quorate.servers.kafka.protocol import Api, ErrorCode


def test_first_lookup_creates_a_compacted_topic_that_loses_no_transactions() -> None:
    nodes = Nodes(
        offsets_topic_num_partitions=2,
        transaction_state_log_num_partitions=3,
        transaction_state_log_replication_factor=1,
        transaction_state_log_min_isr=1,
    )
    nodes.serve()
    client, image = Client(nodes, 1), nodes.nodes[1].metadata.image
    assert error(client.request(Api.DESCRIBE_TRANSACTIONS, 0, transactional_ids=["x"])) == ErrorCode.NOT_COORDINATOR
    for key_type, (name, partitions) in enumerate(((OFFSETS_TOPIC, 2), (STATE_TOPIC, 3))):
        for code in (ErrorCode.COORDINATOR_NOT_AVAILABLE, ErrorCode.NONE):
            assert error(client.request(Api.FIND_COORDINATOR, 3, key="x", key_type=key_type)) == code
            nodes.advance(0.1)
        assert (len(image.topics[name].partitions), image.config(TOPIC, name)["cleanup.policy"]) == (
            partitions,
            "compact",
        )
    config = image.config(TOPIC, STATE_TOPIC)
    assert (config["unclean.leader.election.enable"], config["min.insync.replicas"]) == ("false", "1")


@pytest.mark.parametrize(
    ("cause", "code"), [("stop", ErrorCode.NOT_COORDINATOR), ("deletion", ErrorCode.COORDINATOR_NOT_AVAILABLE)]
)
def test_pending_writes_fail_when_the_coordinators_end(cause: str, code: ErrorCode) -> None:
    bench = GroupBench(OFFSETS_TOPIC, STATE_TOPIC)
    bench.load(EMPTY)
    with bench.stalled():
        replies = [bench.begin(call) for call in (commit(), add(0))]
        if cause == "stop":
            bench.run(bench.broker.coordinators.stop)
        else:
            bench.delete(OFFSETS_TOPIC)
            bench.delete(STATE_TOPIC)
        assert [error(reply()) for reply in replies] == [code] * 2
        assert bench.error(commit()) == bench.error(describe("x")) == ErrorCode.NOT_COORDINATOR


@pytest.mark.parametrize("cause", ["snapshot", "registration", "recovery"])
def test_coordinators_load_the_partitions_that_they_get_without_a_change_of_their_topics(cause: str) -> None:
    bench = GroupBench()
    bench.ask(commit())
    bench.load(EMPTY)
    bench.resign()
    delta = MetadataDelta()
    delta.is_snapshot = cause == "snapshot"
    if cause == "registration":
        delta.brokers.add(1)
    if cause == "recovery":
        bench.run(bench.broker.replicas.recovered)
    else:
        bench.run(lambda: bench.broker.coordinators.metadata_changed(bench.image, delta))
    assert (bench.offsets(), bench.error(describe("x"))) == ({("t", 0): 5}, 0)
