"""A broker's copy of the metadata, on whole nodes in virtual time. Node 2 is only a broker."""

import pytest
from tests.servers.unit.kafka.client_requests import create
from tests.servers.unit.kafka.cluster_operations import (
    RECORDS,
    create_filled_topic,
    read_records,
    restart,
    start_cluster,
)
from tests.support.kafka_nodes import Client, Nodes

from quorate.errors import CorruptionError
from quorate.servers.kafka.controller import metadata_fetch
from quorate.servers.kafka.log.file_names import METADATA_POSITION
from quorate.servers.kafka.metadata.snapshot import snapshot
from quorate.servers.kafka.quorum import kraft_import, metadata_copy
from quorate.servers.kafka.quorum.member import ControllerMember
from quorate.servers.kafka.quorum.metadata_copy import COPY, StoredCopy

FOLDER = f"data/{kraft_import.FOLDER}"


def durable(nodes: Nodes) -> bytes:
    return nodes.files(2, FOLDER).durable().read(COPY)


def assert_is_current(nodes: Nodes) -> None:
    history, image = StoredCopy.unpack(durable(nodes), COPY).load()
    controller = nodes.nodes[1].metadata
    assert isinstance(controller, ControllerMember)
    assert history == controller.service.replica.history
    assert [*snapshot(image)] == [*snapshot(controller.image)]


def test_change_is_durable_before_the_broker_uses_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(metadata_copy, "APPENDED_MAX", 0)
    nodes = start_cluster(1, brokers=1)
    nodes.stop(1)
    restart(nodes, 1)
    for number in range(20):
        create(Client(nodes, 1), f"t{number}")
        nodes.until(lambda: nodes.nodes[2].metadata.position == nodes.nodes[1].metadata.position)
        assert_is_current(nodes)
    assert len(StoredCopy.unpack(durable(nodes), COPY).updates) < 20, "the file is never compacted"


def test_fetched_snapshot_replaces_the_copy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(metadata_fetch, "KEPT_BYTES", 0)
    nodes = start_cluster(1, brokers=1)
    nodes.network.block(nodes.machines[2], nodes.machines[1])
    for name in "abcd":
        create(Client(nodes, 1), name)
    nodes.network.heal()
    nodes.advance(10)
    assert_is_current(nodes)


def test_torn_file_has_an_earlier_state_or_none() -> None:
    nodes = start_cluster(1, brokers=1)
    create_filled_topic(nodes, [2])
    data, offsets = durable(nodes), []
    for size in range(len(data) + 1):
        try:
            copy = StoredCopy.unpack(data[:size] + bytes(16), COPY)
        except CorruptionError:
            offsets.append(-1)
        else:
            offsets.append(copy.load()[1].offset)
            assert offsets[-1] == copy.position.offset
    assert offsets == sorted(offsets)
    assert offsets[-1] == nodes.nodes[1].metadata.image.offset


def test_empty_history_never_replaces_the_copy() -> None:
    nodes = start_cluster(1, brokers=1)
    for node in (2, 1):
        nodes.stop(node)
    before = durable(nodes)
    nodes.files(2).remove(METADATA_POSITION)
    nodes.mount(1, {})
    for node in (1, 2):
        nodes.start(node)
    nodes.until(lambda: 2 in nodes.stopped)
    assert "`quorate restore kafka-controller`" in nodes.stopped[2]
    assert durable(nodes) == before


def test_damaged_copy_is_replaced() -> None:
    nodes = start_cluster(1, brokers=1)
    nodes.stop(2)
    nodes.files(2, FOLDER).files[COPY].data[9] ^= 1
    restart(nodes, 2)
    assert_is_current(nodes)


def test_broker_that_cannot_write_the_copy_serves_and_reports_it() -> None:
    nodes = start_cluster(1, brokers=1)
    nodes.files(2, FOLDER).syncs_to_fail = 1
    create_filled_topic(nodes, [2])
    assert read_records(nodes) == RECORDS
    assert "cannot update its copy of the metadata" in nodes.nodes[2].health().cluster_problems[0]
