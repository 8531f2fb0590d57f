"""A real Kafka node removes the files that a crash left behind and the records that its leader lacks, but no more."""

import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from tests.servers.integration.kafka.raw_requests import HOUR_MS, Topic, configure, send_request
from tests.support import corruption
from tests.support.kafka import OURS, Cluster
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

pytestmark = pytest.mark.slow

ROLLING = {"segment.ms": 1}
"""With these settings, every record that is newer than its predecessor starts a new segment."""


def write(topic: Topic, keys: bytes, age_ms: int = HOUR_MS) -> None:
    for number, key in enumerate(keys):
        assert topic.produce(bytes([key]), age_ms=age_ms - 1000 * number) == 0


def delete_records(topic: Topic, before: int) -> None:
    topics = [{"name": topic.name, "partitions": [{"partition_index": 0, "offset": before}]}]
    [result] = send_request(topic.node, "DeleteRecords", 1, topics=topics, timeout_ms=60_000)["topics"][0]["partitions"]
    assert result["low_watermark"] == before


def file(folder: Path, offset: int, suffix: str) -> Path:
    return folder / f"{offset:020}.{suffix}"


def create_files(*paths: Path) -> list[Path]:
    for path in paths:
        path.touch(exist_ok=False)
    return [*paths]


def unfinished_files(folder: Path) -> list[Path]:
    return create_files(
        file(folder, 0, "log.cleaned"), file(folder, 0, "log.deleted"), folder.parent / "checkpoint.tmp"
    )


def files_without_a_segment(folder: Path) -> list[Path]:
    return create_files(file(folder, 50, "index"), file(folder, 50, "snapshot"))


def interrupted_swap(folder: Path) -> list[Path]:
    shutil.copy(file(folder, 1, "log"), file(folder, 1, "log.swap"))
    return [file(folder, 1, "log.swap")]


def torn_tail(folder: Path) -> list[Path]:
    with file(folder, 2, "log").open("ab") as last:
        last.write(file(folder, 2, "log").read_bytes()[:20])
    return []


def segments_that_do_not_continue_the_log(folder: Path) -> list[Path]:
    """Simulate a power loss that brings back truncated segments."""
    shutil.copy(file(folder, 2, "log"), file(folder, 50, "log"))
    return [file(folder, 50, "log"), *create_files(file(folder, 60, "log"))]


CRASHES: dict[str, Callable[[Path], list[Path]]] = {
    crash.__name__: crash
    for crash in (
        unfinished_files,
        files_without_a_segment,
        interrupted_swap,
        torn_tail,
        segments_that_do_not_continue_the_log,
    )
}
"""Each function modifies the directory of a three-segment partition and returns the files that must be removed."""


@pytest.fixture(scope="module")
def restarted(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, tuple[Topic, list[Path]]]]:
    """Yield one topic per kind of crash, and its leftover files, after the node has restarted."""
    with Cluster(OURS, tmp_path_factory.mktemp("crashes")) as cluster:
        [node] = cluster.nodes
        topics = {name: Topic(node, name).create(ROLLING) for name in CRASHES}
        for topic in topics.values():
            write(topic, b"abc")
        node.kill()
        found = {name: (topics[name], crash(node.folder / "data" / f"{name}-0")) for name, crash in CRASHES.items()}
        node.start()
        cluster.serving()
        yield found


@pytest.mark.parametrize("name", CRASHES)
def test_restart_removes_leftover_files(restarted: dict[str, tuple[Topic, list[Path]]], name: str) -> None:
    topic, leftovers = restarted[name]
    wait_until(lambda: topic.fetch()["error_code"] == 0, TIMEOUT_S, "the partition has a leader")
    assert not [path for path in leftovers if path.exists()]
    assert topic.record_keys() == [b"a", b"b", b"c"]
    assert len({path.stat().st_size for path in topic.files("*.log")}) == 1, "each segment has one complete batch"
    assert len(topic.files("*.damaged")) == (name == segments_that_do_not_continue_the_log.__name__)


def test_log_that_ends_before_its_start_offset_restarts_there(tmp_path: Path) -> None:
    """A power loss drops the last record after a client has deleted all records."""
    settings = {"log.initial.task.delay.ms": "0", "log.retention.check.interval.ms": "50"}
    with Cluster(OURS, tmp_path, settings=settings) as cluster:
        [node] = cluster.nodes
        topic = Topic(node, "emptied").create({**ROLLING, "file.delete.delay.ms": 0})
        write(topic, b"abc")
        delete_records(topic, 3)
        wait_until(lambda: len(topic.files("*.log*")) == 1, TIMEOUT_S, "the old segments are deleted")
        node.kill()
        corruption.truncate(topic.files("*2.log")[0], 0)
        assert topic.files("*.snapshot")
        node.start()
        cluster.serving()
        wait_until(lambda: topic.fetch(3)["error_code"] == 0, TIMEOUT_S, "the partition has a leader")
        assert [int(path.stem) for path in topic.files("*.log")] == [3]
        assert not topic.files("*[12].snapshot")
        write(topic, b"d")
        assert topic.fetch(3)["high_watermark"] == 4


def test_follower_drops_records_that_its_leader_deleted(tmp_path: Path) -> None:
    cluster = Cluster(OURS, tmp_path, 2)
    leader, follower = cluster.nodes
    for node in cluster.nodes:
        configure(node, {"controller.quorum.voters": f"1@{leader.host}:{leader.controller_port}"})
    configure(follower, {"process.roles": "broker", "listeners": f"PLAINTEXT://{follower.address}"})
    with cluster:
        topic = Topic(leader, "trimmed").create(replicas=[1, 2])
        write(topic, b"ab")
        assert follower.stop() == 0
        write(topic, b"cde")
        delete_records(topic, 4)
        replica = Topic(follower, topic.name)
        assert replica.files("*2.snapshot"), "a clean shutdown leaves a producer snapshot"
        follower.start()
        wait_until(lambda: len(topic.partitions()[0]["isr_nodes"]) == 2, TIMEOUT_S, "the follower is in sync")
        assert [int(path.stem) for path in replica.files("*.log")] == [4]
        assert not replica.files("*2.snapshot")
        assert replica.files("*.log")[0].read_bytes() == topic.fetch(4)["records"]
