"""Tests for the states of the import of Apache Kafka's metadata, in virtual time."""

import re

import pytest
from tests.servers.unit.kafka.client_requests import create
from tests.support.kafka_nodes import Client, Nodes

from quorate.common.disk import Remove, Write
from quorate.errors import CorruptionError
from quorate.servers.kafka.metadata.replay import MetadataRecord
from quorate.servers.kafka.protocol.batches import Record, build
from quorate.servers.kafka.protocol.messages import pack_metadata
from quorate.servers.kafka.quorum import kraft_import

pytestmark = pytest.mark.slow

FOLDER = f"data/{kraft_import.FOLDER}"
SEGMENT = f"{0:020}.log"
ALL = (1, 2, 3)
PAST_THE_GRACE = 8
"""Seconds after which a majority has elected its first leader without the other controllers."""


def batch(offset: int) -> bytes:
    """Return a batch of Kafka's log. The one at offset N has the epoch N + 1, and creates the topic ``tN``."""
    record: MetadataRecord = ("TopicRecord", {"name": f"t{offset}", "topic_id": bytes([offset]) * 16})
    if not offset:
        record = ("FeatureLevelRecord", {"name": "metadata.version", "feature_level": 33})
    value = pack_metadata(record[0], 0, record[1])
    return bytes(build([Record(None, value)], base_offset=offset, leader_epoch=offset + 1))


class Stopped(Nodes):
    """Three combined nodes and ``brokers`` further brokers, which have never run."""

    def __init__(self, seed: int = 1, brokers: int = 0) -> None:
        self._built = False
        super().__init__(3, seed, brokers=brokers)
        self._built = True

    def start(self, node: int) -> None:
        if self._built:
            super().start(node)

    def write(self, node: int, name: str, data: bytes) -> None:
        self.files(node, FOLDER).execute(Remove(name))
        self.files(node, FOLDER).execute(Write(name, 0, [data]))

    def apache(self, nodes: tuple[int, ...], topics: int, voted: int = 0) -> None:
        """Leave the files of an Apache Kafka that has created this many topics."""
        for node in nodes:
            self.write(node, SEGMENT, b"".join(map(batch, range(topics + 1))))
            self.write(node, "quorum-state", b'{"leaderId":1,"leaderEpoch":%d}' % (voted or topics + 1))

    def run(self, *nodes: int, seconds: float = 3) -> None:
        for node in nodes:
            self.start(node)
        self.advance(seconds)

    def kill_all(self) -> None:
        for node in [*self.nodes]:
            self.kill(node)
        self.stopped.clear()

    def assert_serves(self, topics: int) -> None:
        self.serve()
        assert not self.stopped
        for node in self.nodes.values():
            assert [*node.metadata.image.topics] == [f"t{number + 1}" for number in range(topics)]


def test_controllers_may_start_alone_and_apache_may_run_in_between() -> None:
    nodes = Stopped()
    for topics in (1, 2):
        nodes.apache(ALL, topics)
        for node in ALL:
            nodes.run(node)
            nodes.kill_all()
    nodes.run(*ALL)
    nodes.assert_serves(2)


@pytest.mark.parametrize("steps", range(0, 200, 20))
def test_import_may_be_killed(steps: int) -> None:
    nodes = Stopped()
    nodes.apache(ALL, 2)
    nodes.run(*ALL, seconds=0)
    for _ in range(steps):
        nodes.scheduler.step()
    nodes.kill_all()
    nodes.run(2, 3, seconds=0)
    nodes.assert_serves(2)


@pytest.mark.parametrize("trace", ["stale copy", "partition"])
@pytest.mark.parametrize("node", [1, 2])
def test_controller_without_a_copy_does_not_count(trace: str, node: int, caplog: pytest.LogCaptureFixture) -> None:
    nodes = Stopped()
    nodes.apache((3,), 2)
    if trace == "partition":
        nodes.run(node)
        nodes.kill_all()
        nodes.files(node).make_folder("t1-0")
    else:
        nodes.apache((node,), 1)
    nodes.run(1, 2, seconds=PAST_THE_GRACE)
    assert not nodes.ready
    assert "waiting for the controllers 3:" in caplog.text
    nodes.run(3)
    nodes.assert_serves(2)


def test_only_copy_is_imported_once_all_controllers_run() -> None:
    nodes = Stopped()
    nodes.apache((1,), 1)
    nodes.run(1, 2, seconds=PAST_THE_GRACE)
    nodes.run(3)
    nodes.assert_serves(1)


@pytest.mark.parametrize("node", ALL)
def test_new_cluster_asks_all_running_controllers(node: int) -> None:
    nodes = Stopped()
    nodes.apache((node,), 1)
    nodes.run(*ALL)
    nodes.assert_serves(1)


def test_uncommitted_epoch_of_a_late_controller_is_no_conflict() -> None:
    nodes = Stopped()
    nodes.apache((1,), 1)
    nodes.apache((2,), 1, voted=3)
    nodes.apache((3,), 2)
    nodes.run(1, 2, seconds=PAST_THE_GRACE)
    nodes.run(3)
    nodes.assert_serves(1)


def test_late_controller_with_the_only_copy_stops() -> None:
    nodes = Stopped()
    nodes.apache((3,), 2)
    nodes.run(1, 2, seconds=PAST_THE_GRACE)
    for _ in range(2):
        nodes.run(3)
        assert re.search("two histories.*then remove quorate.joining", nodes.stopped.pop(3))
        nodes.kill(3)


def test_controllers_stop_if_apache_has_run_since_the_import() -> None:
    nodes = Stopped()
    nodes.apache(ALL, 1)
    nodes.run(*ALL)
    nodes.kill_all()
    nodes.apache(ALL, 2)
    for _ in range(2):
        nodes.run(*ALL)
        assert all("epoch 3 and offset 2, but Quorate's was imported at epoch 2" in nodes.stopped[n] for n in ALL)
        nodes.kill_all()


def test_broker_keeps_apaches_partitions_from_a_new_cluster() -> None:
    nodes = Stopped(brokers=1)
    nodes.run(4)
    nodes.kill_all()
    nodes.files(4).make_folder("t1-0")
    nodes.apache((3,), 1)
    nodes.run(1, 2, 4, seconds=PAST_THE_GRACE)
    assert "two histories: that of Apache Kafka" in nodes.stopped.get(4, "")
    assert "t1-0" in nodes.files(4).list("")


@pytest.mark.parametrize(("topics", "voted", "continues"), [(40, 0, True), (2, 50, False)], ids=["newer", "shorter"])
def test_broker_follows_an_import_that_continues_its_metadata(topics: int, voted: int, continues: bool) -> None:
    nodes = Stopped(brokers=1)
    nodes.apache(ALL, 1)
    nodes.run(*ALL, 4)
    nodes.kill_all()
    for node in ALL:
        nodes.mount(node, {})
    nodes.apache(ALL, topics, voted)
    nodes.run(*ALL)
    # The offset of the import counts, and not how far the log has grown since.
    create(Client(nodes, 1), "large", num_partitions=30)
    nodes.run(4)
    assert (4 in nodes.ready, 4 in nodes.stopped) == (continues, not continues)


def test_imported_copy_is_not_read_again() -> None:
    nodes = Stopped()
    nodes.apache(ALL, 1)
    nodes.run(*ALL)
    create(Client(nodes, 1), "t2")
    nodes.kill_all()
    nodes.write(1, SEGMENT, batch(5))
    nodes.run(*ALL)
    nodes.assert_serves(2)


@pytest.mark.parametrize(
    ("name", "data", "message"),
    [
        (f"{2:020}.log", batch(2), "offset 0 to 1 are missing"),
        (f"{2:020}-{2:010}.checkpoint", batch(0) + batch(1)[:-1], "truncated"),
    ],
    ids=["segment", "snapshot"],
)
def test_incomplete_copy_is_refused(name: str, data: bytes, message: str) -> None:
    nodes = Stopped()
    nodes.write(1, name, data)
    with pytest.raises(CorruptionError, match=message):
        nodes.run(1)
