"""Tests for changes of many partitions: each log entry has a bounded number, and leaves valid metadata."""

from typing import Any

import pytest
from tests.servers.unit.kafka.controller.metadata_bench import Metadata, registration
from tests.servers.unit.kafka.controller.test_service import Bench

from quorate.servers.kafka.controller import topics
from quorate.servers.kafka.metadata.image import MetadataDelta, MetadataImage
from quorate.servers.kafka.protocol import Api, ErrorCode

LIMIT = 4
PARTITIONS = 9


class Cluster(Bench):
    """Two brokers, and two topics whose partitions all have the given replicas."""

    sweep_max = LIMIT

    def __init__(self, replicas: list[int]) -> None:
        super().__init__()
        self.lead()
        self.epochs = {broker: self.register(broker) for broker in (1, 2)}
        for broker, epoch in self.epochs.items():
            self.heartbeat(broker, epoch)
        rows = [{"partition_index": number, "broker_ids": replicas} for number in range(PARTITIONS)]
        wanted = {"num_partitions": -1, "replication_factor": -1, "assignments": rows, "configs": []}
        self.submit_and_commit(Api.CREATE_TOPICS, {"topics": [{"name": name, **wanted} for name in "ab"]})
        self.deltas.clear()

    def metadata_changed(self, image: MetadataImage, delta: MetadataDelta) -> None:
        super().metadata_changed(image, delta)
        for topic in image.topics.values():
            assert all(image.brokers[broker].active for state in topic.partitions for broker in state.isr)

    def leaders(self) -> list[int]:
        return [state.leader for topic in self.service.image.topics.values() for state in topic.partitions]

    def changes(self) -> list[int]:
        """Return the number of partitions that each batch of entries has changed."""
        return [sum(map(len, delta.topics.values())) for delta in self.deltas if delta.topics]

    def begin_heartbeat(self, broker: int) -> list[Any]:
        message = {"broker_id": broker, "broker_epoch": self.epochs[broker], "offline_log_dirs": []}
        message |= {"current_metadata_offset": self.service.image.offset, "want_fence": False, "want_shut_down": False}
        return self.submit(Api.BROKER_HEARTBEAT, message)

    def commit_one(self) -> None:
        self.service.apply(0, self.log.proposed.pop(0))
        self.service.flush()
        self.env.go()

    def expire(self, broker: int) -> None:
        self.service.dropped(broker)
        self.advance(1000)


@pytest.mark.parametrize("cause", ["expiry", "crash", "shutdown", "unregistration"])
def test_a_broker_leaves_in_bounded_entries(cause: str) -> None:
    cluster = Cluster([1, 2])
    if cause == "expiry":
        cluster.expire(1)
    elif cause == "crash":
        cluster.service.dropped(1)
        assert cluster.register(1, incarnation=1) == cluster.service.image.offset
    elif cause == "shutdown":
        cluster.heartbeat(1, cluster.epochs[1], stop=True)
    else:
        cluster.submit_and_commit(Api.UNREGISTER_BROKER, {"broker_id": 1})
    assert cluster.changes() == [LIMIT] * 4 + [2]
    assert set(cluster.leaders()) == {2}
    assert cluster.service.image.broker_epoch(1) is None


def test_a_broker_returns_in_bounded_entries() -> None:
    cluster = Cluster([1])
    cluster.expire(1)
    assert set(cluster.leaders()) == {-1}
    assert not cluster.heartbeat(1, cluster.epochs[1])["is_fenced"]
    assert max(cluster.changes()) == LIMIT
    assert set(cluster.leaders()) == {1}


def test_requests_wait_for_a_sweep_and_sessions_do_not_expire_meanwhile() -> None:
    cluster = Cluster([1, 2])
    cluster.service.dropped(1)
    registered = cluster.submit(Api.BROKER_REGISTRATION, registration(1, 1))
    heartbeat = cluster.begin_heartbeat(2)
    cluster.commit_one()
    cluster.env.go(60_000)
    assert registered == heartbeat == []
    cluster.advance()
    assert heartbeat[0]["metadata_offset"] == registered[0]["broker_epoch"]
    assert set(cluster.leaders()) == {2}
    cluster.advance(60_000)
    cluster.advance(100)
    assert cluster.fenced(2)


@pytest.mark.parametrize("reconnects", [False, True])
def test_a_heartbeat_that_waits_for_a_sweep_does_not_undo_a_later_disconnect(reconnects: bool) -> None:
    cluster = Cluster([1, 2])
    cluster.submit(Api.UNREGISTER_BROKER, {"broker_id": 1})
    cluster.begin_heartbeat(2)
    cluster.service.dropped(2)
    if reconnects:
        cluster.begin_heartbeat(2)
    cluster.advance()
    cluster.advance(1000)
    assert cluster.fenced(2) != reconnects


def test_the_next_controller_completes_the_return_of_a_broker() -> None:
    cluster = Cluster([1])
    cluster.expire(1)
    responses = [cluster.begin_heartbeat(broker) for broker in (1, 2)]
    cluster.commit_one()
    cluster.log.proposed.clear()
    cluster.lead(False)
    assert [each.code for (each,) in responses] == [ErrorCode.NOT_CONTROLLER] * 2
    assert cluster.leaders().count(1) == LIMIT
    cluster.lead()
    assert set(cluster.leaders()) == {1}


def test_the_next_controller_completes_the_registration_after_a_crash() -> None:
    cluster = Cluster([1, 2])
    cluster.service.dropped(1)
    cluster.submit(Api.BROKER_REGISTRATION, registration(1, 1))
    cluster.commit_one()
    cluster.log.proposed.clear()
    cluster.lead(False)
    assert cluster.service.image.brokers[1].epoch == cluster.epochs[1]
    cluster.absent.add(1)
    cluster.lead()
    cluster.heartbeat(2, cluster.epochs[2])
    cluster.register(1, incarnation=1)
    states = [state for topic in cluster.service.image.topics.values() for state in topic.partitions]
    assert {state.isr + state.elr for state in states} == {(2,)}


def test_creating_a_topic_checks_only_similar_names(monkeypatch: pytest.MonkeyPatch) -> None:
    metadata = Metadata()
    for number in range(20):
        metadata.create(f"t.{number}", [1])
    compared: list[str] = []

    def in_metrics(name: str) -> str:
        compared.append(name)
        return name.replace(".", "_")

    monkeypatch.setattr(topics, "_in_metrics", in_metrics)
    assert metadata.create("t_7", [1])["error_code"] == ErrorCode.INVALID_TOPIC_EXCEPTION
    assert set(compared) == {"t_7", "t.7"}
    metadata.execute(topics.delete, {"topic_names": ["t.7"], "topics": []})
    assert metadata.create("t_7", [1])["error_code"] == ErrorCode.NONE
