"""Several log directories: the controllers know where replicas are, and replicas move between them without losing a record."""

from random import Random
from typing import Any

import pytest
from tests.support.kafka_nodes import Client, Nodes
from tests.unit.kafka.asking import batch, create, fetch, produce, values

from quorate.kafka.protocol import Api, ErrorCode, Message
from quorate.kafka.replication import log_dirs

DIRECTORIES = ("one", "two")


def places(client: Client) -> dict[str, dict[int, Message]]:
    """The rows of DescribeLogDirs: by directory and partition of topic t."""
    answer = client.request(Api.DESCRIBE_LOG_DIRS, 4, topics=None)
    return {
        row["log_dir"]: {
            each["partition_index"]: each
            for topic in row["topics"]
            if topic["name"] == "t"
            for each in topic["partitions"]
        }
        for row in answer["results"]
    }


def move(client: Client, path: str, partition: int = 0, topic: str = "t") -> int:
    asked = [{"path": path, "topics": [{"name": topic, "partitions": [partition]}]}]
    (row,) = client.request(Api.ALTER_REPLICA_LOG_DIRS, 2, dirs=asked)["results"]
    return int(row["partitions"][0]["error_code"])


def ready(seed: int = 1, synced: bool = False) -> tuple[Nodes, Client]:
    nodes = Nodes(1, seed, log_dirs=DIRECTORIES)
    nodes.serve()
    client = Client(nodes, 1)
    configs = [{"name": "flush.messages", "value": "1"}] if synced else []
    create(client, "t", num_partitions=2, configs=configs)
    return nodes, client


def other(client: Client) -> str:
    """The directory that partition 0 is not in."""
    return next(path for path, rows in places(client).items() if 0 not in rows)


def test_the_controllers_learn_where_replicas_are() -> None:
    nodes, client = ready()
    nodes.advance(1)
    assert {path: list(rows) for path, rows in places(client).items()} in (
        {"one": [0], "two": [1]},
        {"one": [1], "two": [0]},
    )
    node = nodes.nodes[1]
    assert node.broker is not None
    ids = {each.identity.directory_id: each for each in node.broker.directories}
    for number, state in enumerate(node.metadata.image.topics["t"].partitions):
        assert ("t", number) in ids[state.directories[0]].logs


def everything(client: Client) -> list[str]:
    """The numbers that begin the records, once a new leader knows how much of them is committed."""
    partitions = [{"partition_index": 0, "timestamp": -1}]
    latest: dict[str, int] = {"error_code": ErrorCode.OFFSET_NOT_AVAILABLE}
    while latest["error_code"] == ErrorCode.OFFSET_NOT_AVAILABLE:
        answer = client.request(Api.LIST_OFFSETS, 5, replica_id=-1, topics=[{"name": "t", "partitions": partitions}])
        latest = answer["topics"][0]["partitions"][0]
    found: list[str] = []
    while records := fetch(client, "t", len(found))["records"]:
        found += [value.partition(" ")[0] for value in values(records)]
    return found


def numbered(number: int) -> bytes:
    return batch(f"{number} {'x' * 100_000}")


def test_a_replica_moves_while_it_is_written_to(monkeypatch: pytest.MonkeyPatch) -> None:
    """As when a leader changes, a client that is told to look again may have been heard."""
    monkeypatch.setattr(log_dirs, "_PIECE", 1)
    nodes, client = ready(synced=True)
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
        found = everything(client)
        assert {offset: found[offset] for offset in acknowledged} == acknowledged

    for _ in range(50):
        write()
    assert len(acknowledged) == 50
    target = other(client)
    assert move(client, target) == 0
    while 0 not in places(client)[target] or places(client)[target][0]["is_future_key"]:
        write()
    assert len(acknowledged) > 50
    assert [0 in rows for rows in places(client).values()].count(True) == 1
    write()
    check(client)
    # what was synced is, wherever it is now
    nodes.kill(1)
    nodes.start(1)
    nodes.serve()
    check(Client(nodes, 1))


@pytest.mark.parametrize("seed", range(20))
def test_a_crash_while_a_replica_moves_loses_nothing(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_dirs, "_PIECE", 1)
    nodes, client = ready(seed, synced=True)
    for number in range(30):
        assert produce(client, "t", numbered(number))["base_offset"] == number
    assert move(client, other(client)) == 0
    nodes.advance(Random(seed).random() * 0.1)
    nodes.kill(1)
    nodes.start(1)
    nodes.serve()
    client = Client(nodes, 1)
    assert everything(client) == [*map(str, range(30))]
    assert [0 in rows for rows in places(client).values()].count(True) == 1
    assert produce(client, "t", numbered(30))["base_offset"] == 30


def test_a_move_is_given_up() -> None:
    nodes, client = ready()
    assert produce(client, "t", batch("a"))["error_code"] == 0
    target = other(client)
    source = next(path for path in DIRECTORIES if path != target)
    assert (move(client, target), move(client, source)) == (0, 0)
    nodes.advance(1)
    assert other(client) == target
    assert values(fetch(client, "t", 0)["records"]) == ["a"]


def test_a_topic_that_is_deleted_while_it_moves_is_gone() -> None:
    nodes, client = ready()
    assert produce(client, "t", batch("a"))["error_code"] == 0
    assert move(client, other(client)) == 0
    client.request(Api.DELETE_TOPICS, 6, topics=[{"name": "t"}], timeout_ms=1000)
    nodes.advance(1)
    assert places(client) == {"one": {}, "two": {}}


def test_what_cannot_move() -> None:
    _, client = ready()
    assert move(client, "three") == ErrorCode.LOG_DIR_NOT_FOUND
    assert move(client, "one", topic="nope") == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


@pytest.mark.parametrize("steps", range(0, 60, 4))
def test_a_move_continues_when_the_log_start_passes_the_copy(steps: int) -> None:
    nodes, client = ready()
    produce(client, "t", batch("first"))
    target = other(client)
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
    assert set(places(client)[target]) == {0, 1}


def test_the_unfinished_copy_of_a_lost_log_is_incomplete(caplog: pytest.LogCaptureFixture) -> None:
    nodes, client = ready(synced=True)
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


def test_a_move_ends_although_producers_never_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    """During each read of the copy, the log grows."""
    nodes, client = ready()
    assert produce(client, "t", batch("0000"))["error_code"] == 0
    found, written = log_dirs.ReplicaMove._found, ["0000"]

    def write_first(self: log_dirs.ReplicaMove, result: Any) -> None:
        assert len(written) < 300, "the move does not end"
        if not self._replica.gone:
            written.append(f"{len(written):04}")
            self._replica.append(batch(written[-1]), 0, 0, lambda appended: None)
        self.source.volume.disk.submit([], lambda error: found(self, result))

    monkeypatch.setattr(log_dirs.ReplicaMove, "_found", write_first)
    target = other(client)
    assert move(client, target) == 0
    nodes.advance(5)
    assert not places(client)[target][0]["is_future_key"]
    assert everything(client) == written
