"""A controller encodes the snapshot for a broker in several turns of its event loop, while the metadata changes."""

from collections.abc import Callable

import pytest
from tests.servers.unit.kafka.client_requests import create
from tests.support.clock import Clock
from tests.support.kafka_nodes import CONTROLLER_PORT, Client, Nodes

from quorate.servers.kafka.controller import metadata_fetch
from quorate.servers.kafka.metadata import snapshot
from quorate.servers.kafka.metadata.update import MetadataUpdate
from quorate.servers.kafka.protocol import Api, ErrorCode, Message
from quorate.servers.kafka.quorum.member import ControllerMember


class Bench:
    """One node whose snapshots have one record per chunk. The next turns of an encoding wait in ``held``."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(snapshot, "_ENTRY_RECORDS", 1)
        self.nodes = Nodes()
        self.nodes.serve()
        create(Client(self.nodes, 1), "first", num_partitions=10)
        node = self.nodes.nodes[1]
        self.image = node.metadata.image
        self.held: list[Callable[[], None]] = []
        assert isinstance(node.metadata, ControllerMember)
        env = node.metadata.service.fetch_apis._env = Clock()
        monkeypatch.setattr(env, "call_soon", self.held.append)

    def fetch(self, end: int) -> Callable[[], Message | None]:
        topics = [{"name": metadata_fetch.TOPIC, "partitions": [{"snapshot_id": {"end_offset": end}}]}]
        response = Client(self.nodes, 1, CONTROLLER_PORT).begin(Api.FETCH_SNAPSHOT, 1, topics=topics)
        self.nodes.advance(0.01)
        return response

    def topics(self, response: Message | None) -> list[str]:
        assert response is not None
        (row,) = response["topics"][0]["partitions"]
        image = snapshot.restore(MetadataUpdate.unpack(row["unaligned_records"]).body, "cluster")
        assert image.offset + 1 == row["snapshot_id"]["end_offset"]
        return list(image.topics)


def test_each_request_gets_a_consistent_snapshot_that_is_new_enough(monkeypatch: pytest.MonkeyPatch) -> None:
    bench = Bench(monkeypatch)
    end = bench.image.offset + 1
    early = bench.fetch(end)
    create(Client(bench.nodes, 1), "second")
    same, late = bench.fetch(end), bench.fetch(bench.image.offset + 1)
    assert [early(), same(), late()] == [None] * 3
    while bench.held:
        assert len(bench.held) == 1
        bench.held.pop()()
    bench.nodes.advance(0.01)
    assert [bench.topics(each()) for each in (early, same, late)] == [["first"], ["first"], ["first", "second"]]
    assert bench.topics(bench.fetch(end)()) == ["first", "second"], "the cached snapshot is new enough"


def test_snapshot_beyond_the_end_of_the_log_is_not_found(monkeypatch: pytest.MonkeyPatch) -> None:
    bench = Bench(monkeypatch)
    response = bench.fetch(bench.image.offset + 100)()
    assert response is not None
    assert response["topics"][0]["partitions"][0]["error_code"] == ErrorCode.SNAPSHOT_NOT_FOUND
