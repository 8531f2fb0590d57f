"""Tests that one node's wrong clock deletes nothing (docs/servers/kafka.md), on whole nodes in virtual time."""

from unittest.mock import Mock

import pytest
from tests.servers.unit.kafka.client_requests import produce
from tests.servers.unit.kafka.cluster_operations import (
    RECORDS,
    create_filled_topic,
    log_of,
    partition_state,
    read_records,
    restart,
    start_cluster,
)
from tests.servers.unit.kafka.coordinator.group.group_requests import commit, committed, coordinator
from tests.support.kafka_nodes import Client, Nodes

from quorate.common.environment import Environment
from quorate.servers.kafka.controller.cluster_clock import UNKNOWN, ClusterClock
from quorate.servers.kafka.protocol.batches import Record, build

DAY_MS = 86_400_000
WEEK = {"retention.ms": str(7 * DAY_MS)}


def shift(nodes: Nodes, days: int, *numbers: int) -> None:
    for node in numbers:
        nodes.machines[node].wall_offset_ms = days * DAY_MS


@pytest.mark.parametrize("node", [1, 2, 3])
def test_clock_that_is_ahead_deletes_no_records(node: int) -> None:
    """The cases include the partition's leader, a follower and the active controller."""
    nodes = start_cluster()
    create_filled_topic(nodes, [1, 2, 3], configs=WEEK)
    shift(nodes, 8, node)
    nodes.advance(5)
    assert [log_of(nodes, each).start_offset for each in (1, 2, 3)] == [0, 0, 0]
    assert read_records(nodes) == RECORDS


def test_controller_that_starts_alone_waits_for_a_second_clock(caplog: pytest.LogCaptureFixture) -> None:
    nodes = start_cluster(1, brokers=1)
    create_filled_topic(nodes, [1, 2], configs=WEEK)
    nodes.stop(2)
    nodes.stop(1)
    shift(nodes, 8, 1)
    restart(nodes, 1)
    nodes.advance(35)
    assert caplog.text.count("no other node has reported its clock") == 1
    restart(nodes, 2)
    assert read_records(nodes) == RECORDS
    shift(nodes, 8, 2)
    nodes.until(lambda: log_of(nodes, 1).start_offset == len(RECORDS))


@pytest.mark.slow
def test_clock_that_is_behind_does_not_stop_retention(caplog: pytest.LogCaptureFixture) -> None:
    nodes = start_cluster(1, brokers=2)
    create_filled_topic(nodes, [3], configs={"retention.ms": "40000"})
    shift(nodes, -8, 3)
    nodes.until(lambda: log_of(nodes, 3).start_offset == len(RECORDS))
    assert caplog.text.count("this broker's clock is 691200 s behind the cluster's time") == 1


def test_retention_continues_while_the_other_broker_is_down() -> None:
    nodes = start_cluster(1, brokers=1)
    create_filled_topic(nodes, [1, 2], configs={"retention.ms": "20000"})
    nodes.stop(2)
    nodes.until(lambda: log_of(nodes, 1).start_offset == len(RECORDS))


@pytest.mark.parametrize(("node", "days"), [(2, 8), (2, -8), (1, -8)])
def test_wrong_clock_removes_no_tombstone(node: int, days: int) -> None:
    """A clock that is ahead would pass the delete horizon. One that is behind would set a horizon in the past."""
    nodes = start_cluster(1, brokers=1 if node == 1 else 2)
    configs = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0"}
    create_filled_topic(nodes, [2], configs=configs | {"message.timestamp.after.max.ms": str(9 * DAY_MS)})

    def write(key: bytes, value: bytes | None) -> None:
        data = bytes(build([Record(key, value, nodes.client_env.wall_ms())]))
        offset = produce(Client(nodes, 2), "t", data)["base_offset"]
        nodes.advance(3)
        assert log_of(nodes, 2).evidence.cleaned_offset == offset

    shift(nodes, min(days, 0), node)
    write(b"deleted", None)
    write(b"key", b"sets the horizon")
    shift(nodes, max(days, 0), node)
    nodes.advance(3)
    write(b"key", b"starts another pass")
    assert any(b"deleted" in nodes.files(2).file(each.path).data for each in log_of(nodes, 2).segments.all)


def test_clock_that_is_ahead_expires_no_offsets() -> None:
    nodes = start_cluster(1, brokers=1, offsets_topic_num_partitions=1, offsets_retention_check_interval_ms=500)
    create_filled_topic(nodes, [1])
    client = coordinator(nodes, "g")
    assert commit(client, "g", {0: 2}) == {0: 0}
    leader = partition_state(nodes, "__consumer_offsets").leader
    shift(nodes, 8, leader)
    nodes.advance(5)
    assert committed(client, "g") == {0: 2}
    shift(nodes, 8, 1, 2)
    nodes.advance(6)
    assert committed(client, "g") == {}


def test_a_controller_that_stays_alone_trusts_its_clock_after_an_hour() -> None:
    """A broker that was removed, but not unregistered, must not stop retention for good."""
    seconds = 0
    env = Mock(Environment, now=lambda: seconds * 10**9, wall_ms=lambda: seconds * 1000)
    clock, times = ClusterClock(env), {}
    for seconds in (0, *range(5000, 8602, 2)):  # In between, another controller was active.
        times[seconds] = clock.report(1, 1, seconds * 1000, {1, 2})
    assert [times[each] for each in (0, 5000, 8598, 8600)] == [UNKNOWN, UNKNOWN, UNKNOWN, 8_600_000]
