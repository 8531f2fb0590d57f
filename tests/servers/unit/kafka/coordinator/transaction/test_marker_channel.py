"""Tests that a transaction is complete only when each partition has its marker. The test plays the partition leader."""

from collections.abc import Callable

import pytest
from tests.servers.unit.kafka.coordinator.coordinator_bench import broker_config, set_leaders
from tests.support.kafka_nodes import Nodes

from quorate.servers.kafka.coordinator.broker_client import BrokerClient
from quorate.servers.kafka.coordinator.transaction.marker_channel import PendingCompleteTxn, TransactionMarkerChannel
from quorate.servers.kafka.metadata.image import MetadataImage
from quorate.servers.kafka.network.purgatory import Purgatory
from quorate.servers.kafka.protocol import ErrorCode, Message


class Bench:
    def __init__(self, *leaders: int) -> None:
        self.nodes = Nodes(0)
        self.env = env = self.nodes.client_env
        self.image = MetadataImage("test")
        set_leaders(self.image, "t", *leaders)
        self.requests: list[tuple[Message, Callable[[Message], None]]] = []
        config = broker_config()
        peers = BrokerClient(env, config, self.image, Purgatory(env), "test", lambda *call: self.requests.append(call))
        self.channel = TransactionMarkerChannel(env, self.image, peers)
        self.completed: list[int] = []

    def send(self, *numbers: int, producer: int = 7) -> PendingCompleteTxn:
        partitions = frozenset(("t", number) for number in numbers)
        pending = PendingCompleteTxn(producer, 3, True, 5, 2, partitions, lambda: self.completed.append(producer))
        self.env.call_at(self.env.now(), lambda: self.channel.send(pending))
        self.nodes.advance(0.1)
        return pending

    def respond(self, *codes: ErrorCode) -> list[tuple[int, int]]:
        """Respond to the only request with a code for each marker. Return their producer ids and partitions."""
        ((message, respond),) = self.requests
        self.requests.clear()
        left = list(codes)
        found: list[tuple[int, int]] = []
        rows: list[Message] = []
        for marker in message["markers"]:
            numbers = marker["topics"][0]["partition_indexes"]
            found += [(marker["producer_id"], number) for number in numbers]
            results = [{"partition_index": number, "error_code": left.pop(0)} for number in numbers]
            rows.append({"topics": [{"name": "t", "partitions": results}]})
        self.env.call_at(self.env.now(), lambda: respond({"markers": rows}))
        self.nodes.advance(0.1)
        return found


def test_only_the_failed_markers_are_sent_again() -> None:
    bench = Bench(1, 1)
    bench.send(0, 1)
    assert bench.respond(ErrorCode.NONE, ErrorCode.NOT_ENOUGH_REPLICAS) == [(7, 0), (7, 1)]
    assert bench.completed == []
    assert bench.respond(ErrorCode.NONE) == [(7, 1)]
    assert (bench.completed, bench.requests) == ([7], [])


def test_marker_without_a_response_is_sent_again_and_the_late_response_is_ignored() -> None:
    bench = Bench(1)
    bench.send(0)
    bench.nodes.advance(31)
    second = bench.requests.pop()
    bench.respond(ErrorCode.NONE)
    assert bench.completed == []
    bench.requests.append(second)
    bench.respond(ErrorCode.NONE)
    assert bench.completed == [7]


@pytest.mark.parametrize("code", [ErrorCode.INVALID_PRODUCER_EPOCH, ErrorCode.TRANSACTION_COORDINATOR_FENCED])
def test_fenced_coordinator_gives_up_without_completing_the_transaction(code: ErrorCode) -> None:
    bench = Bench(1, 1)
    bench.send(0, 1)
    bench.respond(ErrorCode.NOT_LEADER_OR_FOLLOWER, code)
    assert (bench.completed, bench.requests) == ([], [])


def test_transaction_of_a_coordinator_that_has_moved_is_not_completed() -> None:
    bench = Bench(1)
    bench.send(0).finished = True
    bench.respond(ErrorCode.NONE)
    assert bench.completed == []


@pytest.mark.parametrize("leader", [-1, 9])
def test_marker_waits_until_its_partition_has_a_known_leader(leader: int) -> None:
    bench = Bench(leader)
    bench.send(0)
    assert (bench.completed, bench.requests) == ([], [])
    set_leaders(bench.image, "t", 1)
    bench.nodes.advance(0.1)
    bench.respond(ErrorCode.NONE)
    assert bench.completed == [7]


@pytest.mark.parametrize("numbers", [(), (1,)])
def test_transaction_without_an_existing_partition_is_complete_at_once(numbers: tuple[int, ...]) -> None:
    bench = Bench(1)
    assert bench.send(*numbers).finished
    assert (bench.completed, bench.requests) == ([7], [])


def test_markers_that_arrive_during_a_request_share_the_next_one() -> None:
    bench = Bench(1)
    for producer in (7, 8, 9):
        bench.send(0, producer=producer)
    assert bench.respond(ErrorCode.NONE) == [(7, 0)]
    assert bench.respond(ErrorCode.NONE, ErrorCode.NONE) == [(8, 0), (9, 0)]
    assert bench.completed == [7, 8, 9]
