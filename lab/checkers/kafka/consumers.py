"""The checks of each consumer: it reads a partition in offset order, and skips no message."""

from bisect import bisect_left
from typing import Any

from lab.checkers.history import History
from lab.checkers.kafka.findings import Findings
from lab.checkers.kafka.partition import Partition, records
from lab.checkers.values import show
from quorate.errors import UsageError


class _Position:
    """A consumer's position in a partition. ``next`` is its next offset (None if unknown), and ``first`` its start."""

    def __init__(self, first: int | None) -> None:
        self.first = first
        self.next = first


def check(history: History, partitions: dict[Any, Partition], findings: Findings) -> None:
    """Find skips and non-monotonic polls, and record the consumed ranges. Raise UsageError for an invalid history."""
    known = {
        name: sorted(offset for offset, message in partition.messages.items() if message in partition.polled)
        for name, partition in partitions.items()
    }
    positions: dict[str, dict[Any, _Position]] = {}
    for number, operation in enumerate(history.operations):
        process = operation.process
        if operation.name == "assign":
            _leave(process, positions.pop(process, {}), partitions)
            positions[process] = {name: _Position(first) for name, first in operation.value.items()}
        elif operation.name == "poll" and operation.outcome == "ok":
            assigned = positions.setdefault(process, {})
            for name, found in records(operation):
                if name not in assigned:
                    raise UsageError(
                        f"{history.location(number)}: {process} polled {show(name)}, which it is not assigned to"
                    )
                _advance(process, assigned[name], found, partitions[name], known[name], findings)
            if operation.value == "end":
                for name, position in assigned.items():
                    if position.first is not None and name in partitions:
                        partitions[name].ends.append((operation.began, position.first, process))
    for process, assigned in positions.items():
        _leave(process, assigned, partitions)


def _leave(process: str, assigned: dict[Any, _Position], partitions: dict[Any, Partition]) -> None:
    for name, position in assigned.items():
        if position.first is not None and position.next is not None and position.next > position.first:
            partitions[name].passed.append((position.first, position.next, process))


def _advance(
    process: str,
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
                f"{process} read {show(message)} at offset {offset} of {partition} after offset {position.next - 1}",
            )
            continue
        if offset > position.next:
            begin = bisect_left(known, max(position.next, partition.deleted))
            skipped = known[begin : bisect_left(known, offset)]
            if skipped:
                more = f" and {len(skipped) - 1:,} more" if len(skipped) > 1 else ""
                findings.add(
                    "poll skip",
                    f"{process} skipped to offset {offset} of {partition} without {skipped[0]}{more}, which others "
                    "read",
                )
        position.next = offset + 1
