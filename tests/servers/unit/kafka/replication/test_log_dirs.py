"""The choice of a log among a broker's directories, its report to the controller, and each step of a move."""

from collections.abc import Callable
from itertools import product

import pytest
from tests.servers.unit.kafka.replication.broker_bench import DIRECTORY_IDS, Broker, row, stored_batch
from tests.servers.unit.kafka.replication.partition_bench import error_code

from quorate.common.disk import Write
from quorate.servers.kafka.log.file_names import METADATA, TOPIC_IDS
from quorate.servers.kafka.log.partition import PartitionLog
from quorate.servers.kafka.metadata.partition_state import LOST, UNASSIGNED
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message
from quorate.servers.kafka.replication import log_dirs
from quorate.servers.kafka.replication.log_dirs import ReplicaMove

ONE, TWO = DIRECTORY_IDS
REPLACED = b"9" * 16
KEY = ("t", 0)


def unopened(directory: bytes = UNASSIGNED) -> Broker:
    """Return a broker with two directories that has not seen yet that it follows partition 0."""
    broker = Broker(2)
    broker.assign(leader=2, epoch=9, directory=directory, publish=False)
    return broker


def plant(
    broker: Broker, directory: int, epochs: list[int], high_watermark: int = 0, future: bool = False
) -> PartitionLog:
    """Create a log that has one record for each of these leader epochs."""
    log = broker.directories[directory].create("t", 0, broker.image.topics["t"].id, future=future)
    for offset, epoch in enumerate(epochs):
        log.append_as_follower(stored_batch(offset, "x", epoch=epoch), epoch)
    broker.advance(50)
    log.high_watermark = high_watermark
    return log


def reports(broker: Broker) -> list[dict[int, bytes]]:
    """Return the directory of each partition, for each AssignReplicasToDirs request so far."""
    broker.advance(1)
    return [
        {
            partition["partition_index"]: directory["id"]
            for directory in request.message["directories"]
            for topic in directory["topics"]
            for partition in topic["partitions"]
        }
        for request in broker.requests[Api.ASSIGN_REPLICAS_TO_DIRS]
    ]


def place(broker: Broker) -> int:
    """Return the directory of the replica."""
    (found,) = [number for number, each in enumerate(broker.directories) if each.logs.get(KEY) is broker.log]
    return found


# ---- opening a log


@pytest.mark.parametrize("source", [0, 1])
@pytest.mark.parametrize(("copied", "fate"), [([0], "t-0-delete"), ([0, 1, 1], "t-0-stray")])
def test_source_of_an_interrupted_move_is_used(source: int, copied: list[int], fate: str) -> None:
    broker = unopened()
    plant(broker, source, [0, 0])
    plant(broker, 1 - source, copied, future=True)
    broker.replicas.log_dirs.check_duplicates("ab")
    broker.publish()
    broker.advance(50)
    assert (place(broker), broker.log.incomplete, broker.folders(1 - source)) == (source, False, [fate])


def test_copy_whose_source_is_on_a_lost_disk_lacks_records() -> None:
    broker = unopened(REPLACED)
    plant(broker, 1, [0], future=True)
    broker.publish()
    broker.until(lambda: broker.replicas.all)
    assert (broker.folders(1), broker.log.end_offset, broker.log.lost) == (["t-0"], 1, True)


def test_new_log_goes_to_the_directory_that_still_has_its_predecessor() -> None:
    broker = unopened()
    broker.directories[1].delete(plant(broker, 1, [0]))
    broker.publish()
    assert place(broker) == 1


@pytest.mark.parametrize(
    ("records", "reached", "directory", "expected_end", "cause"),
    [
        (None, None, ONE, -1, ""),
        (None, 0, ONE, -1, ""),
        (None, 3, ONE, 3, "its folder is missing or was set aside"),
        (None, None, REPLACED, 0, "its log directory was replaced or removed"),
        (2, 2, ONE, -1, ""),
        (2, 3, ONE, 3, "its copy in another log directory had more records"),
        (2, None, REPLACED, 2, "its log directory was replaced or removed"),
    ],
)
def test_log_is_incomplete_if_it_may_have_had_more_records_and_a_crash_does_not_hide_that(
    records: int | None,
    reached: int | None,
    directory: bytes,
    expected_end: int,
    cause: str,
    caplog: pytest.LogCaptureFixture,
) -> None:
    broker = unopened(directory)
    if records is not None:
        plant(broker, 0, [0] * records)
    if reached is not None:
        broker.directories[1].missing[KEY] = reached
    broker.publish()
    assert (broker.log.health.expected_end, caplog.text.strip().partition(", but ")[2]) == (expected_end, cause)
    broker.advance(100)
    broker.crash()
    broker.start(publish=False)
    assert broker.directories[0].logs[KEY].health.expected_end == expected_end


def test_loss_of_an_earlier_topic_of_the_same_name_does_not_count() -> None:
    broker = unopened()
    broker.directories[0].set_aside(plant(broker, 0, [0], high_watermark=1), "a test says so")
    broker.delete_topic(publish=False)
    broker.assign()
    assert (broker.log.incomplete, broker.directories[0].missing) == (False, {})


@pytest.mark.parametrize(
    ("logs", "missing", "failed", "directory", "served", "reported"),
    [
        ([0], False, [0], UNASSIGNED, False, [{0: ONE}]),
        ([], False, [0], ONE, False, []),
        ([], False, [0, 1], UNASSIGNED, False, []),
        ([], True, [0], TWO, False, [{0: LOST}]),
        ([0, 1], False, [0], ONE, False, []),
        ([0, 1], False, [0], TWO, True, []),
        ([], False, [0], UNASSIGNED, True, [{0: TWO}]),
    ],
    ids=["log", "metadata", "all", "moved there", "source", "copy", "new"],
)
def test_no_other_log_replaces_one_in_a_failed_directory(
    logs: list[int], missing: bool, failed: list[int], directory: bytes, served: bool, reported: list[dict[int, bytes]]
) -> None:
    broker = unopened(directory)
    for number in logs:
        plant(broker, number, [0])
    if missing:
        broker.directories[1].missing[KEY] = 1
    for number in failed:
        broker.fail(number)
    broker.publish()
    assert (KEY in broker.replicas.all, reports(broker)) == (served, reported)


@pytest.mark.parametrize("failed", [False, True])
def test_new_log_goes_to_its_preferred_directory_unless_that_has_failed(failed: bool) -> None:
    broker = unopened()
    broker.replicas.log_dirs.preferred[KEY] = broker.directories[1]
    if failed:
        broker.fail(1)
    broker.publish()
    assert (place(broker), broker.replicas.log_dirs.preferred) == (not failed, {})


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ("no id", "its partition.metadata is missing or damaged"),
        ("no topic", "the cluster's metadata has no such topic"),
        ("other id", "its partition.metadata has the topic id"),
        ("other broker", "the cluster's metadata does not assign the partition to this broker"),
    ],
)
def test_log_that_the_metadata_does_not_explain_is_set_aside(
    change: str, reason: str, caplog: pytest.LogCaptureFixture
) -> None:
    broker = unopened()
    plant(broker, 0, [0])
    broker.stop()
    if change == "no id":
        broker.files[0].execute(Write(f"t-0/{METADATA}", 0, [bytes(50)]))
    elif change == "other broker":
        broker.assign(leader=2, isr=(2,), replicas=(2,), publish=False)
    else:
        broker.delete_topic(publish=False)
    if change == "other id":
        broker.assign(publish=False)
    broker.start(publish=False)
    broker.publish(snapshot=True)
    broker.advance(50)
    assert ("t-0-stray" in broker.folders(), reason in caplog.text) == (True, True)


def test_only_rejoined_logs_in_working_directories_raise_the_leader_epoch() -> None:
    broker = unopened()
    log, manager = plant(broker, 0, [7]), broker.replicas.log_dirs
    assert manager.min_leader_epoch() == 0
    log.health.rejoined = True
    assert manager.min_leader_epoch() > 7
    broker.fail(0)
    assert manager.min_leader_epoch() == 0


# ---- AssignReplicasToDirs


@pytest.mark.parametrize(
    "response",
    [{"error_code": 0}, {"error_code": ErrorCode.STALE_BROKER_EPOCH}, KafkaError(ErrorCode.REQUEST_TIMED_OUT)],
    ids=["accepted", "refused", "timeout"],
)
def test_one_report_is_in_flight_and_a_failed_one_is_repeated_later(response: Message | KafkaError) -> None:
    broker = Broker(2)
    broker.assign()
    assert reports(broker) == [{0: ONE}]
    broker.assign(number=1)
    assert len(reports(broker)) == 1
    requests = broker.requests[Api.ASSIGN_REPLICAS_TO_DIRS]
    requests[0].respond(response)
    if response == {"error_code": 0}:
        assert reports(broker)[1:] == [{1: TWO}]
    else:
        assert len(reports(broker)) == 1
        broker.advance(1000)
        assert reports(broker)[1:] == [{0: ONE, 1: TWO}]
    requests[1].respond({"error_code": 0})
    broker.assign(directory=ONE)
    assert len(reports(broker)) == 2


def test_report_omits_a_deleted_topic() -> None:
    broker = Broker(2)
    broker.assign()
    broker.delete_topic()
    assert not any(reports(broker))


# ---- moves


def leading(*records: str) -> Broker:
    broker = Broker(2)
    broker.assign(isr=(1,), replicas=(1,), directory=ONE)
    broker.fill(*records)
    broker.advance()
    return broker


def begin(broker: Broker, target: int = 1) -> ReplicaMove:
    broker.replicas.log_dirs.move(broker.replica, broker.directories[target])
    return broker.replicas.log_dirs.moves[KEY]


def finish(broker: Broker) -> None:
    broker.until(lambda: not broker.replicas.log_dirs.moves)
    broker.advance(500)


@pytest.mark.parametrize("end", [Broker.crash, Broker.stop])
def test_restart_at_any_step_of_a_move_leaves_one_complete_log(end: Callable[[Broker], None]) -> None:
    steps, moved = 0, False
    while not moved:
        broker = leading("a")
        move = begin(broker)
        steps += 1
        for _ in range(steps):
            broker.scheduler.step()
        moved = KEY in broker.replicas.all and move.source.deleted
        end(broker)
        broker.start(publish=False)
        broker.replicas.log_dirs.check_duplicates("ab")
        broker.publish()
        broker.advance(500)
        assert (broker.stored(place(broker)), broker.log.damaged, broker.log.lost) == (["a"], False, False), steps


def test_moved_log_keeps_its_offsets_and_its_old_place_is_remembered_until_the_metadata_has_the_new_one() -> None:
    broker = Broker(2)
    broker.assign(directory=ONE)
    broker.until(broker.append(stored_batch(0, "a", "b")).__len__)
    broker.fill("c")
    broker.acknowledge(2)
    move = begin(broker)
    broker.until(lambda: move.copy.end_offset == 3)
    broker.until(lambda: KEY not in broker.replicas.all)
    broker.advance(0.01)
    move.source.delete_before(1)
    finish(broker)
    log, source = broker.log, broker.directories[0]
    assert (place(broker), log.start_offset, log.high_watermark, source.missing) == (1, 1, 2, {KEY: 2})
    assert (reports(broker), KEY in source.logs) == ([{0: TWO}], False)
    assert error_code(begin, broker, 0) == ErrorCode.REPLICA_NOT_AVAILABLE
    broker.assign(directory=TWO)
    broker.advance(50)
    assert (source.missing, broker.folders(0)) == ({}, ["t-0-delete"])


@pytest.mark.parametrize(("steps", "slowdown"), [(0, 1), (8, 1), (16, 1), (0, 10), (0, 30), (8, 50)])
def test_writes_during_a_move_are_durable_in_the_copy_before_the_source_is_deleted(steps: int, slowdown: int) -> None:
    broker = leading("a")
    broker.disks[0].slowdown = slowdown
    begin(broker)
    writes: list[list[int | str]] = []
    for _ in range(steps):
        broker.scheduler.step()
    while KEY in broker.replicas.all and broker.replicas.log_dirs.moves:
        writes.append(broker.append())
        broker.advance(0.5)
    finish(broker)
    end = broker.log.end_offset
    assert (end, writes) == (1 + len(writes), [[1 + number] for number in range(len(writes))])
    (segment,) = broker.log.segments.all
    assert len(broker.files[1].durable().read(segment.path)) == end * len(stored_batch(0, "a"))


def test_replica_is_served_until_the_copy_has_caught_up_and_is_synced(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_dirs, "_CHUNK_BYTES", 1)
    broker = leading("a", "b", "c")
    (segment,) = broker.log.segments.all
    (copied,) = begin(broker).copy.segments.all
    broker.until(lambda: KEY not in broker.replicas.all)
    assert len(broker.files[1].durable().read(copied.path)) == segment.size


def test_move_waits_for_the_last_writes_of_a_slow_source() -> None:
    broker = leading("a")
    move = begin(broker)
    broker.until(lambda: move.copy.end_offset)
    broker.disks[0].slowdown = 1_000_000
    write = broker.append("b")
    broker.advance(100)
    assert (write, list(broker.replicas.log_dirs.moves)) == ([], [KEY])
    broker.disks[0].restore_speed()
    finish(broker)
    assert (write, broker.stored(1)) == ([1], ["a", "b"])


def test_repeated_request_continues_the_move_and_one_for_the_current_directory_cancels_it() -> None:
    broker = leading("a")
    move = begin(broker)
    assert (begin(broker), broker.log.moving) == (move, True)
    broker.replicas.log_dirs.move(broker.replica, broker.directories[0])
    assert broker.replicas.log_dirs.moves == {}
    broker.advance(100)
    assert (place(broker), broker.log.moving, broker.directories[1].logs) == (0, False, {})


def test_deleted_replica_takes_its_copy_along() -> None:
    broker = leading("a")
    begin(broker)
    broker.assign(leader=2, epoch=1, isr=(2,), replicas=(2,))
    broker.advance(50)
    assert broker.folders(0) == broker.folders(1) == ["t-0-delete"]


_STAGES: dict[str, Callable[[Broker, ReplicaMove], object]] = {
    "start": lambda broker, move: True,
    "copied": lambda broker, move: move.copy.end_offset,
    "detached": lambda broker, move: KEY not in broker.replicas.all,
}


def at_stage(stage: str) -> tuple[Broker, ReplicaMove]:
    broker = leading("a")
    move = begin(broker)
    broker.until(lambda: _STAGES[stage](broker, move))
    return broker, move


@pytest.mark.parametrize(
    ("fault", "stage"), [*product(["cancelled", "target fails", "source damaged"], _STAGES), ("copy deleted", "start")]
)
def test_interrupted_move_leaves_the_source_in_service(
    fault: str, stage: str, caplog: pytest.LogCaptureFixture
) -> None:
    broker, move = at_stage(stage)
    if fault == "cancelled":
        move.end()
    elif fault == "target fails":
        broker.fail(1)
    elif fault == "copy deleted":
        broker.directories[1].delete(move.copy)
    else:
        broker.damage(move.source)
    finish(broker)
    broker.advance(50)
    assert (place(broker), broker.directories[1].logs, broker.stored()) == (0, {}, ["a"])
    assert caplog.text.count("cannot move") == (fault in ("target fails", "source damaged"))


@pytest.mark.parametrize("stage", _STAGES)
@pytest.mark.parametrize("fault", ["fails", "dropped", "set aside"])
def test_copy_does_not_replace_a_source_that_is_lost_during_the_move(fault: str, stage: str) -> None:
    broker, move = at_stage(stage)
    if fault == "set aside":
        broker.directories[0].set_aside(move.source, "a test says so")
    else:
        broker.fail(0)
    if fault == "dropped":
        broker.replicas.drop_offline()
    finish(broker)
    assert move.copy.deleted


def test_move_that_is_cancelled_during_a_read_appends_nothing(caplog: pytest.LogCaptureFixture) -> None:
    broker = leading("a")
    move = begin(broker)
    broker.advance(0.0005)
    move.end()
    broker.advance(50)
    assert (move.copy.end_offset, caplog.text) == (0, "")


@pytest.mark.parametrize(
    ("diverging", "records", "epoch"),
    [((0, 1), ["new"], 0), ((0, 2), ["new", "newer"], 2), ((0, 1), ["new", "newer", "newest"], 0)],
    ids=["shorter", "later epoch", "longer in an earlier epoch"],
)
def test_copy_drops_what_its_source_has_truncated(diverging: tuple[int, int], records: list[str], epoch: int) -> None:
    """The copy does not run between the source's truncation and its next records."""
    broker = Broker(2)
    broker.assign(leader=2, epoch=2, directory=ONE)
    broker.advance(50)
    kept = ["a", "b"][: diverging[1]]
    old = [stored_batch(offset, "abc"[offset], epoch=int(offset >= len(kept))) for offset in range(3)]
    broker.respond(row(b"".join(old)))
    move = begin(broker)
    broker.until(lambda: move.copy.end_offset == 3)
    broker.disks[1].slowdown = 1_000_000
    broker.respond(row(diverging=diverging), wait_ms=50)
    new = [stored_batch(offset, value, epoch=epoch) for offset, value in enumerate(records, len(kept))]
    broker.respond(row(b"".join(new)), wait_ms=50)
    broker.disks[1].restore_speed()
    finish(broker)
    assert (place(broker), broker.stored(1)) == (1, kept + records)


@pytest.mark.parametrize("failed", [False, True])
def test_unfinished_copy_is_not_served_when_the_replica_is_opened_again(failed: bool) -> None:
    """The move would end afterwards, and delete the log that is being served."""
    broker = unopened()
    broker.publish()
    if not failed:
        broker.log.health.rejoined = True
        broker.replica.set_aside()
    begin(broker)
    if failed:
        broker.fail(0)
        broker.replicas.drop_offline()
        broker.assign(leader=2, epoch=9)
    broker.advance(100)
    assert [each.log.deleted for each in broker.replicas.all.values()] == ([] if failed else [False])


def test_opened_log_gets_its_topic_id_into_the_checkpoint() -> None:
    """Without the id, the loss of this log would count for a later topic of the same name."""
    broker = leading("a")
    broker.stop()
    broker.files[0].remove(TOPIC_IDS)
    broker.start()
    broker.stop()
    broker.files[0].discard("t-0")
    broker.delete_topic(publish=False)
    broker.assign(publish=False)
    broker.start()
    assert not broker.log.incomplete


@pytest.mark.parametrize("fault", ["deleted", "flipped", "unreadable"])
@pytest.mark.parametrize("restarted", [False, True])
def test_move_of_records_that_cannot_be_read_does_not_replace_the_source(fault: str, restarted: bool) -> None:
    broker = leading("a")
    if restarted:
        broker.stop()
        broker.start()
    (segment,) = broker.log.segments.all
    if fault == "deleted":
        broker.files[0].remove(segment.path)
    elif fault == "flipped":
        broker.files[0].execute(Write(segment.path, segment.size - 2, [b"!"]))
    else:
        broker.files[0].reads_to_fail = 100
    move = begin(broker)
    finish(broker)
    assert (move.copy.deleted, move.source.deleted) == (True, False)


def test_move_ends_when_its_replica_is_no_longer_served() -> None:
    broker = leading("a")
    move = begin(broker)
    broker.replicas.detach(broker.replica)
    finish(broker)
    assert (move.copy.deleted, move.source.deleted) == (True, False)


def test_copy_that_has_failed_during_its_last_sync_does_not_replace_the_source() -> None:
    broker, _ = at_stage("detached")
    broker.files[1].syncs_to_fail = 100
    broker.fail(1)
    finish(broker)
    broker.fill("b")
    assert broker.stored() == ["a", "b"]


def test_copy_drops_an_epoch_that_its_source_no_longer_has() -> None:
    """The source's epoch 0 ends later than the copy's, so the copy must go back to its own end of that epoch."""
    broker = Broker(2)
    broker.assign(leader=2, epoch=2, directory=ONE)
    broker.advance(50)
    broker.respond(row(stored_batch(0, "a") + stored_batch(1, "old", epoch=1)))
    move = begin(broker)
    broker.until(lambda: move.copy.end_offset == 2)
    broker.disks[1].slowdown = 1_000_000
    broker.respond(row(diverging=(0, 3)), wait_ms=50)
    broker.respond(row(stored_batch(1, "b") + stored_batch(2, "c") + stored_batch(3, "d", epoch=2)), wait_ms=50)
    broker.disks[1].restore_speed()
    finish(broker)
    assert (place(broker), broker.stored(1)) == (1, ["a", "b", "c", "d"])
