"""Judges what clients saw by the log that was chosen: carried out entry by entry on a store of one page, written from the rules and not from the
production code.

Every answer must be the one that follows from the command's place in the log, a command has one effect however often it is there, and places must
keep to real time: what was asked for after something had ended comes after it. A search for an order, as of histories without a log, is not needed
and made all the same where little is unknown, for it believes nothing of what this simulation says about itself.
"""

from collections.abc import Mapping
from typing import Any

from quorate.kv.protocol.commands import HEAD
from quorate.verification.history import Operation

SEARCH_UNKNOWN_MAX = 10
"""Operations of unknown outcome on a key, up to which an order is searched for as well."""
_NONE = (None, 0)


class GroupHistory:
    """What clients did in one group: ``writes`` by (session, seq); ``reads`` with the index as of which they were answered."""

    def __init__(self) -> None:
        self.writes: dict[tuple[int, int], Operation] = {}
        self.reads: dict[Operation, int] = {}


def violations(chosen: Mapping[int, bytes], seen: GroupHistory) -> list[str]:
    """What is wrong, a sentence each. ``chosen``: the commands of every index that has any, from the first on."""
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
    """(session, seq, first seq that was not answered) of each."""
    found = []
    at = 0
    while at < len(payload):
        length, _, session, seq, acked = HEAD.unpack_from(payload, at)
        at += HEAD.size + length
        found.append((session, seq, acked))
    return found


def _apply(op: Operation, before: tuple[Any, int]) -> tuple[tuple[Any, int], Any]:
    """The key afterwards, and what the client must be told."""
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
    """Operations that took effect before one that had ended when they were asked for."""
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
                f"real time: {op} took effect at {positions[op]}, after {latest[1]} had ended, which did at {latest[0]}"
            )
    return problems
