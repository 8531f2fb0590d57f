"""Tests for multiple log directories: directory assignment, and replica moves that must not lose records."""

from random import Random
from typing import Any

import pytest
from tests.servers.unit.kafka.client_requests import batch, create, fetch, produce, values
from tests.support.kafka_nodes import Client, Nodes

from quorate.common.disk import Truncate, Write
from quorate.servers.kafka.log.file_names import LOG, parse_future, path_of
from quorate.servers.kafka.protocol import Api, ErrorCode, Message
from quorate.servers.kafka.replication import log_dirs

pytestmark = pytest.mark.slow

DIRECTORIES = ("one", "two")


def describe_log_dirs(client: Client) -> dict[str, dict[int, Message]]:
    """Return the DescribeLogDirs rows of topic ``t``, by directory and partition."""
    response = client.request(Api.DESCRIBE_LOG_DIRS, 4, topics=None)
    return {
        row["log_dir"]: {
            each["partition_index"]: each
            for topic in row["topics"]
            if topic["name"] == "t"
            for each in topic["partitions"]
        }
        for row in response["results"]
    }


def move(client: Client, path: str, partition: int = 0, topic: str = "t") -> int:
    dirs = [{"path": path, "topics": [{"name": topic, "partitions": [partition]}]}]
    (row,) = client.request(Api.ALTER_REPLICA_LOG_DIRS, 2, dirs=dirs)["results"]
    return int(row["partitions"][0]["error_code"])


def start_node(seed: int = 1, synced: bool = False) -> tuple[Nodes, Client]:
    nodes = Nodes(1, seed, log_dirs=DIRECTORIES)
    nodes.serve()
    client = Client(nodes, 1)
    configs = [{"name": "flush.messages", "value": "1"}] if synced else []
    create(client, "t", num_partitions=2, configs=configs)
    return nodes, client


def other_directory(client: Client) -> str:
    """Return the directory that does not hold partition 0."""
    return next(path for path, rows in describe_log_dirs(client).items() if 0 not in rows)


def test_controller_learns_the_directory_of_each_replica() -> None:
    nodes, client = start_node()
    nodes.advance(1)
    assert {path: list(rows) for path, rows in describe_log_dirs(client).items()} in (
        {"one": [0], "two": [1]},
        {"one": [1], "two": [0]},
    )
    node = nodes.nodes[1]
    assert node.broker is not None
    ids = {each.identity.directory_id: each for each in node.broker.directories}
    for number, state in enumerate(node.metadata.image.topics["t"].partitions):
        assert ("t", number) in ids[state.directories[0]].logs


def read_numbers(client: Client) -> list[str]:
    """Return the number at the start of each record, after waiting until the leader knows its high watermark."""
    partitions = [{"partition_index": 0, "timestamp": -1}]
    latest: dict[str, int] = {"error_code": ErrorCode.OFFSET_NOT_AVAILABLE}
    while latest["error_code"] == ErrorCode.OFFSET_NOT_AVAILABLE:
        response = client.request(Api.LIST_OFFSETS, 5, replica_id=-1, topics=[{"name": "t", "partitions": partitions}])
        latest = response["topics"][0]["partitions"][0]
    found: list[str] = []
    while records := fetch(client, "t", len(found))["records"]:
        found += [value.partition(" ")[0] for value in values(records)]
    return found


def numbered(number: int) -> bytes:
    return batch(f"{number} {'x' * 100_000}")


def test_replica_moves_during_writes(monkeypatch: pytest.MonkeyPatch) -> None:
    """As in a leader change, a write that fails with NOT_LEADER_OR_FOLLOWER may still have been appended."""
    monkeypatch.setattr(log_dirs, "_CHUNK_BYTES", 1)
    nodes, client = start_node(synced=True)
    acknowledged: dict[int, str] = {}
    tried = 0

    def write() -> None:
        nonlocal tried
        tried += 1
        row = produce(client, "t", numbered(tried))
        if row["error_code"]:
            assert row["error_code"] == ErrorCode.NOT_LEADER_OR_FOLLOWER
        else:
            acknowledged[row["base_offset"]] = str(tried)

    def check(client: Client) -> None:
        found = read_numbers(client)
        assert {offset: found[offset] for offset in acknowledged} == acknowledged

    for _ in range(50):
        write()
    assert len(acknowledged) == 50
    target = other_directory(client)
    assert move(client, target) == 0
    while 0 not in describe_log_dirs(client)[target] or describe_log_dirs(client)[target][0]["is_future_key"]:
        write()
    assert len(acknowledged) > 50
    assert [0 in rows for rows in describe_log_dirs(client).values()].count(True) == 1
    write()
    check(client)
    # Synced records must survive a crash in the new directory too.
    nodes.kill(1)
    nodes.start(1)
    nodes.serve()
    check(Client(nodes, 1))


@pytest.mark.parametrize("seed", range(20))
def test_crash_during_a_move_loses_no_records(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_dirs, "_CHUNK_BYTES", 1)
    nodes, client = start_node(seed, synced=True)
    for number in range(30):
        assert produce(client, "t", numbered(number))["base_offset"] == number
    assert move(client, other_directory(client)) == 0
    nodes.advance(Random(seed).random() * 0.1)
    nodes.kill(1)
    nodes.start(1)
    nodes.serve()
    nodes.advance(1)  # A copy whose source is deleted gets its name.
    client = Client(nodes, 1)
    assert read_numbers(client) == [*map(str, range(30))]
    assert [0 in rows for rows in describe_log_dirs(client).values()].count(True) == 1
    assert produce(client, "t", numbered(30))["base_offset"] == 30


@pytest.mark.parametrize(
    ("torn", "copied", "lost"),
    [("copy", 6, False), ("source", 6, True), ("source", 4, True)],
    ids=["copy", "source with a full copy", "source with a partial copy"],
)
def test_power_loss_during_a_move_keeps_the_source_and_reports_a_longer_copy(
    torn: str, copied: int, lost: bool, caplog: pytest.LogCaptureFixture
) -> None:
    nodes, client = start_node()
    data = batch("x" * 2000)
    for _ in range(6):
        assert produce(client, "t", data)["error_code"] == 0
    nodes.advance(6)  # The high watermark is checkpointed.
    target = other_directory(client)
    source = next(path for path in DIRECTORIES if path != target)
    segment = path_of("t-0", 0, LOG)
    assert move(client, target) == 0
    files = nodes.files(1, target)
    nodes.until(lambda: any(map(parse_future, files.list(""))))
    copy = path_of(next(filter(parse_future, files.list(""))), 0, LOG)
    nodes.until(lambda: files.exists(copy) and files.size(copy) > 0)
    nodes.kill(1)
    files.execute(Truncate(copy, copied * len(data)))
    if torn == "copy":  # A page in the middle was not written.
        files.execute(Write(copy, 4096, [bytes(4096)]))
    else:
        nodes.files(1, source).execute(Truncate(segment, 2 * len(data)))
    nodes.start(1)
    nodes.serve()
    nodes.advance(1)
    assert len(values(fetch(Client(nodes, 1), "t", 0)["records"])) == (2 if lost else 6)
    assert bool(nodes.nodes[1].health().cluster_problems) == lost
    assert ("no replica has the lost records" in caplog.text) == lost


def test_move_can_be_cancelled() -> None:
    nodes, client = start_node()
    assert produce(client, "t", batch("a"))["error_code"] == 0
    target = other_directory(client)
    source = next(path for path in DIRECTORIES if path != target)
    assert (move(client, target), move(client, source)) == (0, 0)
    nodes.advance(1)
    assert other_directory(client) == target
    assert values(fetch(client, "t", 0)["records"]) == ["a"]


def test_topic_deleted_during_a_move_leaves_no_log() -> None:
    nodes, client = start_node()
    assert produce(client, "t", batch("a"))["error_code"] == 0
    assert move(client, other_directory(client)) == 0
    client.request(Api.DELETE_TOPICS, 6, topics=[{"name": "t"}], timeout_ms=1000)
    nodes.advance(1)
    assert describe_log_dirs(client) == {"one": {}, "two": {}}


def test_move_of_unknown_topic_or_to_unknown_directory_is_rejected() -> None:
    _, client = start_node()
    assert move(client, "three") == ErrorCode.LOG_DIR_NOT_FOUND
    assert move(client, "one", topic="nope") == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


@pytest.mark.parametrize("steps", range(0, 60, 4))
def test_move_continues_when_the_log_start_passes_the_copy(steps: int) -> None:
    nodes, client = start_node()
    produce(client, "t", batch("first"))
    target = other_directory(client)
    assert move(client, target) == ErrorCode.NONE
    for _ in range(steps):
        nodes.scheduler.step()
    broker = nodes.nodes[1].broker
    assert broker is not None
    if (replica := broker.replicas.all.get(("t", 0))) is not None:
        log = replica.log
        log.high_watermark = log.append_as_leader(batch("deleted"), 0, nodes.nodes[1].env.wall_ms()).last_offset + 1
        log.delete_before(log.high_watermark)
    nodes.advance(5)
    assert set(describe_log_dirs(client)[target]) == {0, 1}


def test_unfinished_copy_of_a_lost_log_is_incomplete(caplog: pytest.LogCaptureFixture) -> None:
    nodes, client = start_node(synced=True)
    produce(client, "t", batch("first"))
    nodes.advance(6)
    broker = nodes.nodes[1].broker
    assert broker is not None
    source = broker.replicas.all["t", 0].log
    (target,) = [each for each in broker.directories if ("t", 0) not in each.logs]
    nodes.machines[1].enter(nodes.nodes[1].env, target.create, "t", 0, source.topic_id)  # type: ignore[arg-type]
    nodes.advance(1)
    files = source.volume.disk.files  # type: ignore[attr-defined]
    nodes.kill(1)
    files.remove("t-0/partition.metadata")
    nodes.start(1)
    nodes.serve()
    assert "its copy in another log directory had more" in caplog.text


def test_move_ends_although_producers_never_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    """The log grows during each read of the copy."""
    nodes, client = start_node()
    assert produce(client, "t", batch("0000"))["error_code"] == 0
    found, written = log_dirs.ReplicaMove._found, ["0000"]

    def write_first(self: log_dirs.ReplicaMove, result: Any) -> None:
        assert len(written) < 300, "the move does not end"
        if not self._replica.gone:
            written.append(f"{len(written):04}")
            self._replica.append(batch(written[-1]), 0, 0, lambda appended: None)
        self.source.volume.disk.submit([], lambda error: found(self, result))

    monkeypatch.setattr(log_dirs.ReplicaMove, "_found", write_first)
    target = other_directory(client)
    assert move(client, target) == 0
    nodes.advance(5)
    assert not describe_log_dirs(client)[target][0]["is_future_key"]
    assert read_numbers(client) == written


def test_move_is_cancelled_if_its_source_cannot_be_read(caplog: pytest.LogCaptureFixture) -> None:
    nodes, client = start_node()
    assert produce(client, "t", batch("a"))["error_code"] == 0
    nodes.stop(1)
    nodes.start(1)
    nodes.serve()
    client = Client(nodes, 1)
    target = other_directory(client)
    nodes.files(1, next(path for path in DIRECTORIES if path != target)).reads_to_fail = 1
    assert move(client, target) == 0
    nodes.advance(1)
    assert caplog.text.count("t-0 cannot move to another log directory") == 1
    assert 0 not in describe_log_dirs(client)[target]


@pytest.mark.parametrize("fault", ["sync", "full"])
def test_source_stays_if_the_copy_cannot_be_stored(fault: str, caplog: pytest.LogCaptureFixture) -> None:
    nodes, client = start_node()
    assert produce(client, "t", batch("a"))["error_code"] == 0
    target = other_directory(client)
    assert move(client, target) == 0
    files = nodes.files(1, target)
    files.syncs_to_fail, files.full = (1 << 30) * (fault == "sync"), fault == "full"
    nodes.advance(3)
    assert values(fetch(client, "t", 0)["records"]) == ["a"]
    assert produce(client, "t", batch("b"))["base_offset"] == 1
    assert caplog.text.count("t-0 cannot move to another log directory") == 1


def test_clean_shutdown_during_a_move_leaves_no_copy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_dirs.ReplicaMove, "_detach", lambda self: None)
    nodes, client = start_node()
    assert produce(client, "t", batch("a"))["error_code"] == 0
    target = other_directory(client)
    assert move(client, target) == 0
    nodes.advance(1)
    assert any(map(parse_future, nodes.files(1, target).list("")))
    nodes.stop(1)
    assert not any(map(parse_future, nodes.files(1, target).list("")))
