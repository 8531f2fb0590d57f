"""Checks the clients' history by replaying the chosen log on a small model of the store.

The model is written from the rules, independently of the production code. Every response must follow from the command's
position in the log. A command takes effect once, however often it is in the log. Positions must respect real time: an
operation that starts after another one has ended comes after it.

With the log, no search for a linearization is needed. The run still does one where few outcomes are unknown, because
that search does not trust anything that the simulation reports about itself.
"""

from collections.abc import Mapping
from typing import Any

from lab.checkers.history import Operation
from quorate.servers.kv.protocol.commands import HEAD

SEARCH_UNKNOWN_MAX = 10
"""The maximum number of operations with an unknown outcome on a key for which a linearization is also searched."""
_NONE = (None, 0)


class GroupHistory:
    """The client operations of one group.

    Attributes:
        writes: the writes, by (session, sequence number).
        reads: the reads, each with the log index at which it was served.
    """

    def __init__(self) -> None:
        self.writes: dict[tuple[int, int], Operation] = {}
        self.reads: dict[Operation, int] = {}


def violations(chosen: Mapping[int, bytes], seen: GroupHistory) -> list[str]:
    """Return one sentence per violation. ``chosen`` has the commands at every index that has any, from the start."""
    problems: list[str] = []
    keys: dict[Any, tuple[Any, int]] = {}
    acked: dict[int, int] = {}
    positions: dict[Operation, tuple[int, int]] = {}
    reads: dict[int, list[Operation]] = {}
    for operation, index in seen.reads.items():
        reads.setdefault(index, []).append(operation)
    last = max([*chosen, *reads], default=0)
    for index in range(last + 1):
        for position, (session, seq, first) in enumerate(_commands(chosen.get(index, b""))):
            acked[session] = max(acked.get(session, 0), first)
            op = seen.writes.get((session, seq))
            if op is None or op in positions or seq < acked[session]:
                continue
            positions[op] = (index, position)
            before = keys.get(op.key, _NONE)
            keys[op.key], expected = _apply(op, before)
            if op.outcome == "ok" and op.result != expected:
                problems.append(f"index {index}: {op}, expected {expected} of {before}")
        for op in reads.get(index, ()):
            positions[op] = (index, 1 << 30)
            value, version = keys.get(op.key, _NONE)
            expected = {"value": value, "version": version} if version else None
            if op.outcome == "ok" and op.result != expected:
                problems.append(f"index {index}: {op}, expected {expected}")
    for op in seen.writes.values():
        if op.outcome == "ok" and op not in positions:
            problems.append(f"acknowledged and not in the log: {op}")
    return problems + _out_of_order(positions)


def _commands(payload: bytes) -> list[tuple[int, int, int]]:
    """Return (session, sequence number, first unacknowledged sequence number) of each command."""
    found = []
    at = 0
    while at < len(payload):
        length, _, session, seq, acked = HEAD.unpack_from(payload, at)
        at += HEAD.size + length
        found.append((session, seq, acked))
    return found


def _apply(op: Operation, before: tuple[Any, int]) -> tuple[tuple[Any, int], Any]:
    """Return the key's state after the operation, and the expected response."""
    version = before[1]
    if op.name == "delete":
        return _NONE, bool(version)
    if op.name == "put":
        return (op.value, version + 1), {"version": version + 1}
    assert op.name == "cas"
    if version != (op.value["version"] or 0):
        return before, False
    return (op.value["value"], version + 1), {"version": version + 1, "swapped": True}


def _out_of_order(positions: Mapping[Operation, tuple[int, int]]) -> list[str]:
    """Report the operations that took effect before an operation that had ended when they were invoked."""
    problems = []
    ended = sorted((op for op in positions if op.outcome == "ok"), key=lambda op: op.finished)
    begun = sorted(positions, key=lambda op: op.began)
    latest: tuple[tuple[int, int], Operation | None] = ((-1, 0), None)
    at = 0
    for op in begun:
        while at < len(ended) and ended[at].finished < op.began:
            if positions[ended[at]] > latest[0]:
                latest = (positions[ended[at]], ended[at])
            at += 1
        if positions[op] < latest[0]:
            problems.append(
                f"real time: {op} took effect at {positions[op]}, but began after {latest[1]}, which took effect at "
                f"{latest[0]}"
            )
    return problems
