"""Tests for oldest segments that were deleted by hand (docs/servers/kafka.md), on whole nodes in virtual time."""

from collections.abc import Callable
from copy import deepcopy

import pytest
from tests.servers.unit.kafka.client_requests import batch, fetch, produce, values
from tests.servers.unit.kafka.cluster_operations import (
    RECORDS,
    create_filled_topic,
    log_of,
    partition_state,
    restart,
    start_cluster,
)
from tests.support.kafka_nodes import Client, Nodes

from quorate.servers.kafka.log.file_names import base_of
from quorate.servers.kafka.protocol import Api

BROKERS = (2, 3, 4)


def filled(replicas: tuple[int, ...] = BROKERS, policy: str = "delete", **settings: int) -> Nodes:
    nodes = start_cluster(1, brokers=len(replicas), min_insync_replicas=2, **settings)
    create_filled_topic(nodes, [*replicas], configs={"cleanup.policy": policy, "min.compaction.lag.ms": "3600000"})
    return nodes


def delete_oldest(nodes: Nodes, node: int, count: int) -> None:
    files = nodes.files(node)
    for name in files.list("t-0"):
        if (base := base_of(name)) is not None and base < count:
            files.remove(f"t-0/{name}")


def set_aside(nodes: Nodes, node: int) -> list[str]:
    return [name for name in nodes.files(node).list("t-0") if name.endswith(".damaged")]


def check_serves_from(nodes: Nodes, start: int, replicas: tuple[int, ...] = BROKERS) -> None:
    nodes.until(
        lambda: (
            len(partition_state(nodes).isr) == len(replicas)
            and all(
                (log_of(nodes, each).start_offset, log_of(nodes, each).damaged) == (start, False) for each in replicas
            )
        )
    )
    nodes.advance(1)
    client = Client(nodes, partition_state(nodes).leader)
    assert produce(client, "t", batch("new"))["base_offset"] == len(RECORDS)
    found = [values(fetch(client, "t", offset)["records"])[0] for offset in range(start, len(RECORDS) + 1)]
    assert found == [*RECORDS[start:], "new"]


@pytest.mark.slow
@pytest.mark.parametrize("end", [Nodes.stop, Nodes.kill])
@pytest.mark.parametrize("counts", [(2, 2, 2), (1, 2, 3), (3, 2, 1), (2, 0, 2), (2, 0, 0)], ids=str)
def test_log_starts_at_the_oldest_segment_that_any_replica_has(
    counts: tuple[int, ...], end: Callable[[Nodes, int], None], caplog: pytest.LogCaptureFixture
) -> None:
    nodes = filled()
    for node, count in zip(BROKERS, counts, strict=True):
        end(nodes, node)
        delete_oldest(nodes, node, count)
    restart(nodes, *BROKERS)
    check_serves_from(nodes, min(counts))
    assert ("set aside" in caplog.text) == (min(counts) < max(counts))


def test_segments_that_are_deleted_while_the_brokers_run() -> None:
    nodes = filled(quorate_log_scrub_interval_ms=1000)
    for node in BROKERS:
        delete_oldest(nodes, node, 2)
    check_serves_from(nodes, 2)


@pytest.mark.slow
@pytest.mark.parametrize("end", [Nodes.stop, Nodes.kill])
def test_only_replica_continues_also_after_a_restart(
    end: Callable[[Nodes, int], None], caplog: pytest.LogCaptureFixture
) -> None:
    nodes = filled((2,))
    end(nodes, 2)
    delete_oldest(nodes, 2, 2)
    restart(nodes, 2)
    assert "t-0: no replica has the segments before offset 2" in caplog.text
    nodes.kill(2)
    restart(nodes, 2)
    check_serves_from(nodes, 2, (2,))


def test_compacted_log_stays_damaged() -> None:
    """Its oldest segments hold current values."""
    nodes = filled((2,), "compact")
    nodes.stop(2)
    delete_oldest(nodes, 2, 2)
    restart(nodes, 2)
    assert (log_of(nodes, 2).start_offset, log_of(nodes, 2).damaged) == (0, True)


def with_an_absent_replica() -> Nodes:
    """Return a cluster in which only broker 4 has the oldest segments. It is stopped, and is not eligible to lead."""
    nodes = filled()
    for node in reversed(BROKERS):
        nodes.stop(node)
    for node in (2, 3):
        delete_oldest(nodes, node, 2)
    restart(nodes, 2, 3)
    nodes.advance(10)
    assert [(log_of(nodes, each).start_offset, set_aside(nodes, each)) for each in (2, 3)] == [(0, [])] * 2
    return nodes


def test_absent_replica_supplies_the_segments_when_it_returns() -> None:
    nodes = with_an_absent_replica()
    restart(nodes, 4)
    check_serves_from(nodes, 0)


@pytest.mark.slow
def test_delete_records_ends_the_wait_for_an_absent_replica(caplog: pytest.LogCaptureFixture) -> None:
    nodes = with_an_absent_replica()
    assert "offsets 0 to 1 are missing" in caplog.text
    topics = [{"name": "t", "partitions": [{"partition_index": 0, "offset": 2}]}]
    Client(nodes, partition_state(nodes).leader).request(Api.DELETE_RECORDS, 2, topics=topics, timeout_ms=5000)
    check_serves_from(nodes, 2, (2, 3))
    assert "set aside" not in caplog.text


@pytest.mark.slow
def test_replica_that_starts_without_its_volume_supplies_the_segments_later() -> None:
    nodes = filled((2, 3))
    nodes.stop(3)
    nodes.stop(2)
    delete_oldest(nodes, 2, 2)
    files = nodes.files(3)
    volume = deepcopy({name: value for name, value in vars(files).items() if name != "_stream"})
    files.wipe()
    restart(nodes, 2, 3)
    assert log_of(nodes, 2).start_offset == 0
    nodes.stop(3)
    vars(files).update(volume)
    restart(nodes, 3)
    check_serves_from(nodes, 0, (2, 3))


@pytest.mark.slow
def test_replica_that_a_reassignment_adds_is_not_waited_for() -> None:
    nodes = start_cluster(1, brokers=3)
    create_filled_topic(nodes, [2, 3])
    nodes.stop(3)
    nodes.stop(2)
    for node in (2, 3):
        delete_oldest(nodes, node, 2)
    restart(nodes, 2)
    topics = [{"name": "t", "partitions": [{"partition_index": 0, "replicas": [*BROKERS]}]}]
    Client(nodes, 2).request(Api.ALTER_PARTITION_REASSIGNMENTS, 0, topics=topics, timeout_ms=5000)
    restart(nodes, 3)
    check_serves_from(nodes, 2)
