"""Reads on a broker that has few file descriptors left, or none."""

from typing import Any
from weakref import WeakSet

import pytest
from tests.servers.unit.kafka.client_requests import (
    batch,
    begin_produce,
    create,
    fetch_topic,
    one_node,
    produce,
    values,
)
from tests.support.kafka_nodes import Client, Nodes

from lab.simulation.engine.disk import device
from quorate.errors import TooManyOpenFilesError
from quorate.servers.kafka.protocol import Api

pytestmark = pytest.mark.slow

PARTITIONS = 12


@pytest.mark.parametrize("idle_s", [0, 20], ids=["recent", "indexed"])
def test_a_read_waits_for_a_descriptor(idle_s: int, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(disk: object, path: str) -> None:
        raise TooManyOpenFilesError(f"{path}: too many open files")

    nodes, client = one_node("t")
    value = "x" * 70_000  # It is too large for the tail cache.
    assert produce(client, "t", batch(value))["error_code"] == 0
    nodes.advance(idle_s)
    with monkeypatch.context() as exhausted:
        exhausted.setattr(device.VirtualDisk, "file", refuse)
        response = client.begin(Api.FETCH, 11, min_bytes=1, max_bytes=1 << 20, topics=[fetch_topic("t", 0)])
        nodes.advance(1)
        assert response() is None
    nodes.advance(1)
    found = response()
    assert found is not None
    assert values(found["responses"][0]["partitions"][0]["records"]) == [value]
    assert not nodes.stopped


@pytest.mark.parametrize("max_wait_ms", [0, 500])
def test_a_fetch_does_not_keep_a_file_while_it_waits_for_another(
    max_wait_ms: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Fetches that hold all descriptors would wait for each other forever."""
    _, client = one_node("a", "b")
    value = "x" * 70_000
    for topic in "ab":
        assert produce(client, topic, batch(value))["error_code"] == 0
    handles: WeakSet[device._OpenFile] = WeakSet()

    class OnlyFile(device._OpenFile):
        def __init__(self, *arguments: Any) -> None:
            if handles:
                raise TooManyOpenFilesError("too many open files")
            super().__init__(*arguments)
            handles.add(self)

    monkeypatch.setattr(device, "_OpenFile", OnlyFile)
    topics = [fetch_topic(topic, 0) for topic in "ab"]
    response = client.request(Api.FETCH, 11, max_wait_ms=max_wait_ms, min_bytes=1, max_bytes=1 << 20, topics=topics)
    assert [values(topic["partitions"][0]["records"]) for topic in response["responses"]] == [[value], []]


@pytest.mark.parametrize("size", [10, 70_000])
def test_responses_keep_few_scarce_files_open(size: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """A follower and a consumer catch up on all partitions at once."""
    nodes = Nodes(1, brokers=1)
    nodes.serve()
    client = Client(nodes, 1)
    assignments = [{"partition_index": index, "broker_ids": [1, 2]} for index in range(PARTITIONS)]
    create(client, "t", num_partitions=-1, assignments=assignments)
    nodes.advance(1)
    nodes.stop(2)
    for index in range(PARTITIONS):
        begin_produce(client, "t", batch("x" * size), partition=index)
    nodes.advance(20)

    class ScarceFile(device._OpenFile):
        scarce = True

        def __init__(self, *arguments: Any) -> None:
            super().__init__(*arguments)
            handles.add(self)
            counts.append(len(handles))

    handles: WeakSet[ScarceFile] = WeakSet()
    counts: list[int] = []
    monkeypatch.setattr(device, "_OpenFile", ScarceFile)
    nodes.start(2)
    partitions = nodes.nodes[1].metadata.image.topics
    nodes.until(lambda: all(len(partitions["t"].partitions[index].isr) == 2 for index in range(PARTITIONS)))
    unread = set(range(PARTITIONS))
    while unread:
        topics = [fetch_topic("t", 0, index) for index in sorted(unread)]
        (topic,) = client.request(Api.FETCH, 11, min_bytes=1, max_bytes=1 << 24, topics=topics)["responses"]
        read = {row["partition_index"] for row in topic["partitions"] if values(row["records"]) == ["x" * size]}
        assert read
        unread -= read
    assert max(counts) <= PARTITIONS // 2
