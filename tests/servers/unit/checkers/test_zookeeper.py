"""The ZooKeeper checker accepts a simulated run, and detects each mutation of its history or log."""

import copy
import itertools
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from lab.checkers.history import History, Operation
from lab.checkers.zookeeper import Replay, check, differences
from lab.checkers.zookeeper.order import zxid_of
from lab.simulation.zookeeper import options as swarm
from lab.simulation.zookeeper.run import Run
from quorate.servers.zookeeper.protocol.txns import Create, CreateSession, Error, SetData, Txn, unpack_txn

pytestmark = pytest.mark.slow

Log = list[tuple[int, Txn]]


class Recording:
    """The history and the transaction log of one run."""

    def __init__(self, history: History, log: Log) -> None:
        self.history = history
        self.log = log

    def findings(self) -> list[str]:
        return check(self.history, Replay(self.history, self.log))

    def some(self, fits: Callable[[Operation], bool]) -> Operation:
        return next(op for op in self.history.operations if fits(op))

    def all(self, fits: Callable[[Operation], bool]) -> Iterator[Operation]:
        return (op for op in self.history.operations if fits(op))


@pytest.fixture(scope="module")
def original() -> Recording:
    """A run of three clients, with partitions and crashes."""
    options = swarm.complete(
        11,
        {
            "voters": 3,
            "clients": 3,
            "requests": 400,
            "duration": 20_000_000_000,
            "tick": 200_000_000,
            "enabled": ["crash", "partition", "reset"],
            "faults": 8,
            "lasting_watches": True,
        },
    )
    run = Run(11, options, keep_trace=False)
    result = run.execute()
    assert not result.failure
    log = [(zxid, unpack_txn(payload)) for zxid, payload in run.world.checker.log()]
    return Recording(run.clients.history, log)


@pytest.fixture
def recording(original: Recording) -> Recording:
    history = History(clock=lambda: 0)
    history.operations = copy.deepcopy(original.history.operations)
    return Recording(history, list(original.log))


def ok(*names: str) -> Callable[[Operation], bool]:
    return lambda op: op.name in names and op.outcome == "ok"


def test_unmodified_run_passes(recording: Recording) -> None:
    assert recording.findings() == []
    assert check(recording.history) == []
    counts = {
        name: sum(1 for _ in recording.all(ok(name))) for name in ("get", "set", "create", "multi", "event", "children")
    }
    assert min(counts.values()) > 3, counts


def expect(recording: Recording, kind: str) -> None:
    found = recording.findings()
    assert any(finding.startswith(kind) for finding in found), found[:5]


def test_acknowledged_write_missing_from_log(recording: Recording) -> None:
    zxid = zxid_of(list(recording.all(ok("set")))[-1])
    recording.log = [entry for entry in recording.log if entry[0] != zxid]
    expect(recording, "durability: ")


def test_session_missing_from_log(recording: Recording) -> None:
    session = recording.some(ok("connect")).result["session"]
    recording.log = [
        (at, txn) for at, txn in recording.log if txn.session != session or type(txn.record) is not CreateSession
    ]
    assert any(f"was given session {session:#x}" in finding for finding in recording.findings())


def test_duplicate_write_in_log(recording: Recording) -> None:
    zxid, txn = recording.log[-1]
    original = recording.some(lambda op: ok("set")(op) and op.key == "/r0")
    session = next(op.result["session"] for op in recording.all(ok("connect")) if op.process == original.process)
    again = SetData("/", original.value["data"].encode(), 1)
    recording.log.append((zxid + 1, Txn(session, 0, zxid + 1, txn.time, again)))
    expect(recording, "log: ")


def test_read_of_wrong_data(recording: Recording) -> None:
    recording.some(ok("get")).result["data"] = "other"
    expect(recording, "reads: ")


@pytest.mark.parametrize("field", ["czxid", "mzxid", "pzxid", "version", "cversion", "ephemeralOwner", "numChildren"])
def test_wrong_stat_field(recording: Recording, field: str) -> None:
    recording.some(ok("get")).result["stat"][field] += 1
    expect(recording, "reads: ")


def test_missing_child(recording: Recording) -> None:
    recording.some(lambda op: ok("children")(op) and len(op.result["children"]) > 1).result["children"].pop()
    expect(recording, "reads: ")


def test_existing_node_reported_missing(recording: Recording) -> None:
    op = recording.some(ok("get"))
    op.outcome = "fail"
    op.result = {"zxid": op.result["zxid"], "error": -101}
    expect(recording, "reads: ")


def test_dirty_read(recording: Recording) -> None:
    last = recording.log[-1][0]
    read = max(recording.all(ok("get")), key=lambda op: op.finished)
    read.result["zxid"] = last + 5
    expect(recording, "dirty read: ")


def test_a_wrong_error(recording: Recording) -> None:
    recording.some(lambda op: op.name == "set" and op.outcome == "fail").result["error"] = -110
    expect(recording, "writes: ")


def test_a_write_that_should_have_failed(recording: Recording) -> None:
    op = recording.some(lambda op: ok("set")(op) and op.value["version"] >= 0)
    op.value["version"] += 7
    expect(recording, "writes: ")


def test_a_failed_multi_with_wrong_codes(recording: Recording) -> None:
    recording.some(lambda op: op.name == "multi" and op.outcome == "fail").result["results"][0] = -111
    expect(recording, "writes: ")


def test_wrong_sequential_name(recording: Recording) -> None:
    op = recording.some(lambda op: ok("create")(op) and op.value.get("sequential", False))
    op.result["path"] = f"{op.key}0000000999"
    expect(recording, "writes: ")


def test_two_writes_with_one_zxid(recording: Recording) -> None:
    first, second = list(recording.all(ok("set")))[:2]
    second.result["zxid"] = first.result["zxid"]
    expect(recording, "zxids: ")


def test_writes_that_contradict_real_time(recording: Recording) -> None:
    writes = list(recording.all(ok("set", "create")))
    first, last = writes[0], writes[-1]
    first.result["zxid"], last.result["zxid"] = last.result["zxid"], first.result["zxid"]
    expect(recording, "real time: ")


def test_replies_out_of_order(recording: Recording) -> None:
    reads = [op for op in recording.all(ok("get", "exists")) if op.process == "c1.1"]
    reads[0].finished, reads[-1].finished = reads[-1].finished, reads[0].finished
    expect(recording, "FIFO: ")


def test_zxid_goes_backward(recording: Recording) -> None:
    reads = list(recording.all(ok("get", "exists")))
    late = next(op for op in reversed(reads) if any(other.process == op.process for other in reads[:20]))
    late.result["zxid"] = recording.log[0][0]
    expect(recording, "going back: ")


def test_sync_misses_acknowledged_write(recording: Recording) -> None:
    writes = list(recording.all(ok("set", "create")))
    for sync in recording.all(ok("sync")):
        zxid = sync.result["zxid"]
        before = [zxid_of(op) for op in writes if op.finished < sync.began and zxid_of(op) >> 32 == zxid >> 32]
        if before:
            sync.result["zxid"] = max(before) - 1
            break
    expect(recording, "sync: ")


def test_missing_watch_event(recording: Recording) -> None:
    recording.history.operations.remove(recording.some(ok("event")))
    expect(recording, "watches: ")


def test_event_without_watch(recording: Recording) -> None:
    event = copy.deepcopy(recording.some(ok("event")))
    event.key = "/unwatched"
    recording.history.operations.append(event)
    expect(recording, "watches: ")


def test_wrong_event_type(recording: Recording) -> None:
    event = recording.some(lambda op: op.name == "event" and op.value["type"] == "child")
    event.value["type"] = "created"
    expect(recording, "watches: ")


def test_an_event_after_the_reply_that_shows_the_change(recording: Recording) -> None:
    by_process: dict[str, list[Operation]] = {}
    for op in sorted(recording.history.operations, key=lambda op: op.finished):
        by_process.setdefault(op.process, []).append(op)
    for operations in by_process.values():
        for before, after in itertools.pairwise(operations):
            if before.name == "event" and zxid_of(after) > before.value["zxid"] and after.outcome != "unknown":
                before.finished, after.finished = after.finished, before.finished
                expect(recording, "watches: ")
                return
    pytest.fail("the run has no such event")


def repeated_events(recording: Recording) -> list[Operation]:
    """Return repeated events for a node with no response in between. Only a persistent watch delivers these."""
    found: list[Operation] = []
    heard: dict[str, set[str]] = {}
    for op in sorted(recording.history.operations, key=lambda op: op.finished):
        if op.name == "event":
            assert op.key is not None
            if op.key in heard.setdefault(op.process, set()):
                found.append(op)
            heard[op.process].add(op.key)
        elif op.name != "sync":
            heard.pop(op.process, None)
    return found


def test_persistent_watch_misses_a_change(recording: Recording) -> None:
    recording.history.operations.remove(repeated_events(recording)[0])
    expect(recording, "watches: ")


def test_persistent_watch_fires_twice(recording: Recording) -> None:
    again = repeated_events(recording)[0]
    recording.history.operations.insert(recording.history.operations.index(again), copy.deepcopy(again))
    expect(recording, "watches: ")


def test_missed_persistent_event_is_found_without_log(recording: Recording) -> None:
    for event in list(recording.all(ok("event"))):
        recording.history.operations.remove(event)
    found = check(recording.history)
    assert any("watches persistently" in finding for finding in found), found[:5]


def test_response_after_session_close(recording: Recording) -> None:
    close = recording.some(ok("close"))
    late = recording.some(lambda op: op.name == "exists" and op.outcome == "ok" and zxid_of(op) > zxid_of(close))
    late.process = close.process
    expect(recording, "sessions: ")


def test_a_transaction_of_a_closed_session(recording: Recording) -> None:
    close = recording.some(ok("close"))
    session = next(op.result["session"] for op in recording.all(ok("connect")) if op.process == close.process)
    zxid = recording.log[-1][0] + 1
    recording.log.append((zxid, Txn(session, 0, zxid, 0, SetData("/", b"", 1))))
    expect(recording, "log: ")


def test_inconsistent_transaction(recording: Recording) -> None:
    place = next(number for number, (_, txn) in enumerate(recording.log) if isinstance(txn.record, Create))
    zxid, txn = recording.log[place]
    recording.log[place] = (zxid, Txn(txn.session, txn.cxid, zxid, txn.time, Error(-101)))
    expect(recording, "log: ")


def test_tree_differs_from_replayed_log(recording: Recording) -> None:
    tree = Replay(recording.history, recording.log).tree
    shown: dict[str, Any] = {path: (node.data, node.stat()) for path, node in tree.nodes.items()}
    assert list(differences(tree, shown)) == []
    changed = {path: entry for path, entry in shown.items() if path != "/zookeeper/quota"}
    assert any("/zookeeper/quota" in finding for finding in differences(tree, changed))
    data, stat = shown["/"]
    assert list(differences(tree, {**shown, "/": (data, {**stat, "version": 99})})) != []


# ---- checks without the log


def test_without_the_log_a_lost_write_is_found(recording: Recording) -> None:
    """A read misses the latest acknowledged write to a node that is never deleted."""
    read = recording.some(
        lambda op: (ok("get")(op) and op.key == "/") or (ok("get")(op) and op.result["stat"]["version"] > 0)
    )
    write = copy.deepcopy(read)
    write.name, write.value = "set", {"data": "lost", "version": -1}
    write.result = {"zxid": read.result["zxid"], "stat": read.result["stat"]}
    write.process = "c9.1"
    recording.history.operations.append(write)
    assert any(finding.startswith("lost: ") for finding in check(recording.history))


def test_wrong_data_is_found_without_log(recording: Recording) -> None:
    written = {(op.key, zxid_of(op)) for op in recording.all(ok("set", "create"))}
    read = recording.some(lambda op: ok("get")(op) and (op.key, op.result["stat"]["mzxid"]) in written)
    read.result["data"] = "other"
    assert any(finding.startswith("reads: ") for finding in check(recording.history))
