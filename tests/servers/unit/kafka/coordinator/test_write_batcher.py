"""Tests for the adaptive batching of the coordinators' writes, in virtual time."""

from collections.abc import Iterable
from functools import partial

import pytest
from tests.support.kafka_nodes import Nodes

from quorate.servers.consensus.batching import HELD_MAX, LINGER_MIN
from quorate.servers.kafka.coordinator.write_batcher import WriteBatcher


class Bench:
    def __init__(self) -> None:
        self.nodes = Nodes(1)
        self.env = self.nodes.client_env
        self.batcher = WriteBatcher(self.env)
        self.ran: list[int] = []

    def submit(self, clients: Iterable[int]) -> None:
        """Submit one write for each client, and let a tenth of a millisecond pass."""

        def turn() -> None:
            for client in clients:
                self.batcher.submit(client, partial(self.ran.append, client))

        self.env.call_at(self.env.now(), turn)
        self.nodes.advance(0.0001)


def test_many_writes_of_one_client_never_wait() -> None:
    bench = Bench()
    bench.submit([1] * 10)
    bench.submit([1])
    assert len(bench.ran) == 11


def test_writes_wait_for_as_many_clients_as_the_last_round_had() -> None:
    bench = Bench()
    bench.submit(range(6))
    bench.batcher.replicated()
    bench.submit(range(5))
    assert bench.ran == [*range(6)]
    bench.submit([5])
    assert bench.ran == [*range(6)] * 2


def test_round_that_never_ends_delays_the_next_one_for_a_bounded_time() -> None:
    bench = Bench()
    bench.submit(range(6))
    bench.submit([6])
    assert 6 not in bench.ran
    bench.nodes.advance(HELD_MAX / 1e9)
    assert 6 in bench.ran


def test_end_of_a_round_shortens_the_wait_of_the_next_one() -> None:
    bench = Bench()
    bench.submit(range(6))
    bench.submit([6])
    bench.env.call_at(bench.env.now(), bench.batcher.replicated)
    bench.nodes.advance(HELD_MAX / 2e9)
    assert 6 in bench.ran


def test_each_round_has_its_own_deadline() -> None:
    bench = Bench()
    for first in (0, 10, 20):
        bench.submit(range(first, first + 6))
        bench.nodes.advance(HELD_MAX / 1e9)
        assert bench.ran[-6:] == [*range(first, first + 6)]


def test_stopped_batcher_drops_its_writes() -> None:
    bench = Bench()
    bench.submit(range(6))
    bench.submit([6])
    bench.batcher.stop()
    bench.submit(range(7, 20))
    bench.nodes.advance(0.1)
    assert bench.ran == [*range(6)]


@pytest.mark.parametrize("reports", [False, True])
def test_round_ends_at_once_only_if_none_of_its_writes_reports_a_result(reports: bool) -> None:
    bench = Bench()

    def turn() -> None:
        for client in range(6):
            bench.batcher.submit(client, partial(bench.ran.append, client), reports=reports and client == 0)

    bench.env.call_at(bench.env.now(), turn)
    bench.nodes.advance(2 * LINGER_MIN / 1e9)
    bench.submit([6])
    assert (6 in bench.ran) != reports
