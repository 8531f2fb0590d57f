"""Each consumer alone: it goes through a partition in the order of its offsets, and leaves nothing out."""

from bisect import bisect_left
from typing import Any

from quorate.errors import UsageError
from quorate.verification.checkers.kafka.findings import Findings
from quorate.verification.checkers.kafka.partition import Partition, records
from quorate.verification.history import History
from quorate.verification.values import show


class _Position:
    """``next``: the offset from which the consumer reads on, None while it is not known; ``first``: where it was assigned to begin."""

    __slots__ = ("first", "next")

    def __init__(self, first: int | None) -> None:
        self.first = first
        self.next = first


def judge(history: History, partitions: dict[Any, Partition], findings: Findings) -> None:
    """Finds skips and steps back in polls, and notes in each partition what was passed. Raises UsageError."""
    known = {
        name: sorted(offset for offset, message in partition.messages.items() if message in partition.polled)
        for name, partition in partitions.items()
    }
    positions: dict[str, dict[Any, _Position]] = {}
    for number, operation in enumerate(history.operations):
        who = operation.process
        if operation.name == "assign":
            _leave(who, positions.pop(who, {}), partitions)
            positions[who] = {name: _Position(first) for name, first in operation.value.items()}
        elif operation.name == "poll" and operation.outcome == "ok":
            assigned = positions.setdefault(who, {})
            for name, found in records(operation):
                if name not in assigned:
                    raise UsageError(f"{history.place(number)}: {who} polled {show(name)}, which it is not assigned to")
                _go_on(who, assigned[name], found, partitions[name], known[name], findings)
            if operation.value == "end":
                for name, position in assigned.items():
                    if position.first is not None and name in partitions:
                        partitions[name].ends.append((operation.began, position.first, who))
    for who, assigned in positions.items():
        _leave(who, assigned, partitions)


def _leave(who: str, assigned: dict[Any, _Position], partitions: dict[Any, Partition]) -> None:
    for name, position in assigned.items():
        if position.first is not None and position.next is not None and position.next > position.first:
            partitions[name].passed.append((position.first, position.next, who))


def _go_on(
    who: str,
    position: _Position,
    found: list[tuple[int, Any]],
    partition: Partition,
    known: list[int],
    findings: Findings,
) -> None:
    for offset, message in found:
        if position.next is None:
            position.first = position.next = offset
        if offset < position.next:
            findings.add(
                "non-monotonic poll",
                f"{who} read {show(message)} at offset {offset} of {partition} after offset {position.next - 1}",
            )
            continue
        if offset > position.next:
            begin = bisect_left(known, max(position.next, partition.deleted))
            skipped = known[begin : bisect_left(known, offset)]
            if skipped:
                more = f" and {len(skipped) - 1:,} more" if len(skipped) > 1 else ""
                findings.add(
                    "poll skip",
                    f"{who} went on to offset {offset} of {partition} without {skipped[0]}{more}, which others read",
                )
        position.next = offset + 1
