"""The ordering guarantees between operations, which hold regardless of the tree's content.

Writes are linearizable, and a client's requests are executed in the order in which it sent them ("ZooKeeper: Wait-free
coordination for Internet-scale systems", 2010, section 2.3). The zxid of a reply shows both orders.
"""

from collections.abc import Iterator
from typing import Final

from lab.checkers.history import NEVER, History, Operation

WRITES: Final = frozenset(("create", "delete", "set", "multi", "close"))
REQUESTS: Final = WRITES | {"get", "exists", "children", "sync", "add_watch"}

_EPOCH_BITS: Final = 32


def zxid_of(operation: Operation) -> int:
    """Return the zxid of the reply, or -1 if there is no reply or the client library does not expose it."""
    result = operation.result
    if operation.outcome == "unknown" or not isinstance(result, dict):
        return -1
    zxid = result.get("zxid", -1)
    return zxid if isinstance(zxid, int) else -1


def by_end(operations: list[Operation]) -> list[Operation]:
    return sorted((op for op in operations if op.finished != NEVER), key=lambda op: op.finished)


def check(history: History) -> list[str]:
    """Return one sentence per finding."""
    requests = [op for op in history.operations if op.name in REQUESTS]
    return [
        *_writes_in_real_time(requests),
        *_one_write_each(requests),
        *_syncs(requests),
        *_each_client(history),
    ]


def _writes_in_real_time(requests: list[Operation]) -> Iterator[str]:
    """Check that a write that was sent after another one was acknowledged is ordered after it."""
    done = by_end([op for op in requests if op.name in WRITES and zxid_of(op) >= 0])
    latest: Operation | None = None
    index = 0
    for op in sorted(done, key=lambda op: op.began):
        while index < len(done) and done[index].finished < op.began:
            if latest is None or zxid_of(done[index]) > zxid_of(latest):
                latest = done[index]
            index += 1
        if latest is not None and zxid_of(op) <= zxid_of(latest):
            yield (
                f"real time: {describe_op(op)} was sent after {describe_op(latest)} had been acknowledged, "
                f"but does not come after it"
            )


def _one_write_each(requests: list[Operation]) -> Iterator[str]:
    """Check that no two writes have the same zxid."""
    seen: dict[int, Operation] = {}
    for op in requests:
        if op.name in WRITES and op.outcome == "ok" and zxid_of(op) >= 0:
            other = seen.setdefault(zxid_of(op), op)
            if other is not op:
                yield f"zxids: {describe_op(other)} and {describe_op(op)} have the same zxid"


def _syncs(requests: list[Operation]) -> Iterator[str]:
    """Check that a sync reflects all that its leader had committed.

    A sync needs no quorum, so a deposed leader may still reply to it. Writes of later epochs are therefore ignored.
    """
    writes = by_end([op for op in requests if op.name in WRITES and op.outcome == "ok" and zxid_of(op) >= 0])
    latest: dict[int, Operation] = {}
    index = 0
    syncs = [op for op in requests if op.name == "sync" and op.outcome == "ok" and zxid_of(op) >= 0]
    for op in sorted(syncs, key=lambda op: op.began):
        while index < len(writes) and writes[index].finished < op.began:
            write = writes[index]
            epoch = zxid_of(write) >> _EPOCH_BITS
            if epoch not in latest or zxid_of(write) > zxid_of(latest[epoch]):
                latest[epoch] = write
            index += 1
        known = latest.get(zxid_of(op) >> _EPOCH_BITS)
        if known is not None and zxid_of(op) < zxid_of(known):
            yield (
                f"sync: {describe_op(op)} does not show {describe_op(known)}, which had been acknowledged before it "
                "was sent"
            )


def _each_client(history: History) -> Iterator[str]:
    """Check that replies arrive in request order, and that a client's zxid never decreases, on any server."""
    sessions: dict[str, list[Operation]] = {}
    for op in history.operations:
        sessions.setdefault(op.process, []).append(op)
    for operations in sessions.values():
        yield from _one_client(operations)


def _one_client(operations: list[Operation]) -> Iterator[str]:
    seen: Operation | None = None
    previous: Operation | None = None
    for op in by_end(operations):
        if op.name not in REQUESTS or op.outcome == "unknown":
            continue
        if previous is not None and op.began < previous.began:
            yield (
                f"FIFO: the reply to {describe_op(op)} comes after that to {describe_op(previous)}, which was sent "
                "later"
            )
        previous = op
        if zxid_of(op) < 0:
            continue
        if seen is not None and zxid_of(op) < zxid_of(seen):
            yield f"going back: {describe_op(op)} shows an older state than {describe_op(seen)} before it"
        seen = op


def describe_op(op: Operation) -> str:
    key = "" if op.key is None else f" {op.key}"
    return f"{op.process} {op.name}{key} ({zxid_of(op):#x})"
