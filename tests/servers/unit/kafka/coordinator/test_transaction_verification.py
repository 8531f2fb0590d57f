"""Tests for a partition leader's check of a transactional batch. The test plays the transaction coordinator."""

from collections.abc import Callable

import pytest
from tests.servers.unit.kafka.coordinator.coordinator_bench import CoordinatorBench, broker_config, set_leaders

from quorate.servers.kafka.coordinator.broker_client import BrokerClient
from quorate.servers.kafka.coordinator.internal_topics import STATE_TOPIC
from quorate.servers.kafka.coordinator.transaction_verification import AddPartitionsToTxnManager
from quorate.servers.kafka.coordinator.write_batcher import WriteBatcher
from quorate.servers.kafka.metadata.image import MetadataImage
from quorate.servers.kafka.network.purgatory import Purgatory
from quorate.servers.kafka.protocol import ErrorCode, Message
from quorate.servers.kafka.protocol.batches import CONTROL, TRANSACTIONAL


class Bench(CoordinatorBench):
    def __init__(self, *, verify: bool = True) -> None:
        super().__init__()
        env = self.env
        self.known = MetadataImage("test")
        set_leaders(self.known, STATE_TOPIC, 1)
        self.requests: list[tuple[Message, Callable[[Message], None]]] = []
        self.results: list[ErrorCode] = []
        peers = BrokerClient(env, broker_config(), self.known, Purgatory(env), "", lambda *c: self.requests.append(c))
        self.manager = AddPartitionsToTxnManager(env, self.known, peers, WriteBatcher(env), verify)

    def check(self, *producers: int, name: str | None = "x", epoch: int = 3, add: bool = False) -> None:
        """Check one batch of each producer id, all in one turn."""

        def turn() -> None:
            for producer in producers:
                self.manager.verify_partition(self.replica("t"), name, producer, epoch, add, self.results.append)

        self.run(turn)

    def respond(self, code: ErrorCode = ErrorCode.NONE) -> tuple[int, int, bool]:
        """Respond to the only request. Return its producer id and epoch, and whether it adds the partition."""
        ((message, respond),) = self.requests
        self.requests.clear()
        (row,) = message["transactions"]
        assert row["topics"] == [{"name": "t", "partitions": [0]}]
        topics = [{"name": "t", "results_by_partition": [{"partition_index": 0, "partition_error_code": code}]}]
        self.run(lambda: respond({"results_by_transaction": [{"transactional_id": "x", "topic_results": topics}]}))
        self.advance(0.03)
        return row["producer_id"], row["producer_epoch"], not row["verify_only"]

    def append_marker(self) -> None:
        self.append("t", [(bytes(4), bytes(6))], attributes=TRANSACTIONAL | CONTROL, producer_id=7, producer_epoch=3)


def test_batch_without_a_transactional_id_is_rejected() -> None:
    bench = Bench()
    bench.check(7, name=None)
    assert (bench.results, bench.requests) == ([ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED], [])


def test_partition_is_added_even_if_verification_is_disabled() -> None:
    bench = Bench(verify=False)
    bench.check(7)
    assert (bench.results, bench.requests) == ([0], [])
    bench.check(7, add=True)
    assert bench.respond() == (7, 3, True)


def test_only_an_open_transaction_of_the_same_epoch_needs_no_check() -> None:
    bench = Bench()
    bench.append("t", [(None, b"a")], attributes=TRANSACTIONAL, producer_id=7, producer_epoch=3, base_sequence=0)
    bench.check(7)
    assert (bench.results, bench.requests) == ([0], [])
    bench.check(7, epoch=4)
    assert bench.respond() == (7, 4, False)
    bench.append_marker()
    bench.check(7)
    assert bench.respond() == (7, 3, False)


def test_batches_share_a_result_only_with_those_of_their_producer_and_epoch() -> None:
    bench = Bench()
    bench.check(7, 7, 8)
    bench.check(7, epoch=2)
    assert (bench.respond(), bench.results) == ((7, 3, False), [0, 0])
    assert bench.respond(ErrorCode.INVALID_PRODUCER_ID_MAPPING) == (8, 3, False)
    assert bench.respond(ErrorCode.PRODUCER_FENCED) == (7, 2, False)
    assert bench.results[2:] == [ErrorCode.INVALID_PRODUCER_ID_MAPPING, ErrorCode.PRODUCER_FENCED]


def test_successful_verification_is_repeated_if_a_marker_has_overtaken_it() -> None:
    bench = Bench()
    bench.check(7)
    for code in (ErrorCode.NONE, ErrorCode.TRANSACTION_ABORTABLE):
        assert bench.results == []
        bench.append_marker()
        bench.respond(code)
    assert bench.results == [ErrorCode.TRANSACTION_ABORTABLE]
    bench.check(7, epoch=4, add=True)
    bench.append_marker()
    bench.respond()
    assert bench.results[1:] == [0], "the marker of the last transaction has a lower epoch"


def test_check_is_retried_while_the_coordinator_moves() -> None:
    bench = Bench()
    del bench.known.topics[STATE_TOPIC]
    bench.check(7)
    set_leaders(bench.known, STATE_TOPIC, 1)
    bench.advance(0.03)
    for code in (ErrorCode.NOT_COORDINATOR, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, ErrorCode.NONE):
        assert bench.results == []
        bench.respond(code)
    assert bench.results == [0]


@pytest.mark.parametrize(
    ("leader", "code"), [(-1, ErrorCode.COORDINATOR_NOT_AVAILABLE), (9, ErrorCode.NETWORK_EXCEPTION)]
)
def test_check_fails_with_a_retriable_error_if_the_coordinator_stays_away(leader: int, code: ErrorCode) -> None:
    bench = Bench()
    set_leaders(bench.known, STATE_TOPIC, leader)
    bench.check(7)
    bench.advance(1.9)
    assert bench.results == []
    bench.advance(0.2)
    assert bench.results == [code]
    assert bench.manager.produce_error(code, 11).code == ErrorCode.NOT_ENOUGH_REPLICAS
    assert bench.manager.produce_error(ErrorCode.PRODUCER_FENCED, 9).code == ErrorCode.INVALID_PRODUCER_EPOCH
