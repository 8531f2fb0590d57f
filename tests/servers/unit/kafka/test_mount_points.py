"""Tests for brokers whose empty mount point was formatted, as by a container image, and later gets its volume."""

from collections.abc import Iterable

import pytest
from tests.servers.unit.kafka.client_requests import batch, produce, values
from tests.servers.unit.kafka.cluster_operations import (
    RECORDS,
    accept_losses,
    create_filled_topic,
    log_of,
    partition_state,
    read_records,
    restart,
    start_cluster,
)
from tests.support.kafka_nodes import Client, Nodes
from tests.support.matrices import sliced

from lab.simulation.engine.disk.files import VirtualFiles
from quorate.servers.kafka.log.file_names import LOG


def stored(volumes: Iterable[VirtualFiles], marker: str = LOG) -> set[str]:
    """Return the records of topic ``t`` in the files whose name has ``marker``. By default, these are all."""
    return {
        value
        for files in volumes
        for path, file in files.files.items()
        if path.startswith("t-0") and marker in path
        for value in values(bytes(file.data))
    }


def end(nodes: Nodes, brokers: Iterable[int], *, clean: bool) -> None:
    for broker in brokers:
        (nodes.stop if clean else nodes.kill)(broker)


@pytest.mark.slow
@sliced(clean=[True, False], written=[6, 2, 0], unmounted=[(2, 3), (2,), (3,)], together=[False, True])
def test_records_of_neither_copy_are_erased(
    clean: bool, written: int, unmounted: tuple[int, ...], together: bool
) -> None:
    nodes = start_cluster(1, brokers=2)
    create_filled_topic(nodes, [2, 3])
    end(nodes, (3, 2), clean=clean)
    volumes = {broker: nodes.copy_volume(broker) for broker in unmounted}
    for broker in unmounted:
        nodes.mount(broker, {})
    restart(nodes, 2, 3)
    if 2 in unmounted:
        nodes.advance(10)
        accept_losses(nodes)
    nodes.until(lambda: len(partition_state(nodes).isr) == 2)
    nodes.advance(1)
    new = [f"new {number}" for number in range(written)]
    for record in new:
        assert produce(Client(nodes, partition_state(nodes).leader), "t", batch(record))["error_code"] == 0
    hidden = []
    for group in [unmounted] if together else [(broker,) for broker in unmounted]:
        end(nodes, group, clean=clean)
        for broker in group:
            hidden.append(nodes.copy_volume(broker)["data"])
            nodes.mount(broker, volumes[broker])
        restart(nodes, *group)
        nodes.advance(15)
    assert not nodes.stopped
    assert len(partition_state(nodes).isr) == 2
    mounted = [nodes.files(broker) for broker in (2, 3)]
    assert log_of(nodes, 2).end_offset == log_of(nodes, 3).end_offset
    assert stored(mounted) >= set(RECORDS)
    assert stored([*mounted, *hidden]) >= set(new)


def test_committed_records_that_a_lagging_leader_lacks_are_set_aside() -> None:
    nodes = start_cluster(1, brokers=2)
    create_filled_topic(nodes, [2, 3])
    nodes.stop(3)
    assert produce(Client(nodes, 2), "t", batch("late"))["error_code"] == 0
    nodes.stop(2)
    volume = nodes.copy_volume(2)
    nodes.mount(2, {})
    restart(nodes, 2, 3)
    accept_losses(nodes)
    nodes.until(lambda: len(partition_state(nodes).isr) == 2)
    nodes.stop(2)
    nodes.mount(2, volume)
    restart(nodes, 2)
    nodes.until(lambda: len(partition_state(nodes).isr) == 2)
    assert (read_records(nodes), log_of(nodes, 2).end_offset) == (RECORDS, len(RECORDS))
    assert stored([nodes.files(2)]) == {*RECORDS, "late"}
    assert stored([nodes.files(2)], ".damaged") == {"late"}, "the records that the leader has stay in the log"
