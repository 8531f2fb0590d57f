"""The log of each partition as a history shows it: offsets, senders and the ranges that consumers have read."""

from collections.abc import Iterable, Iterator
from typing import Any

from lab.checkers.history import NEVER, History, Operation
from lab.checkers.kafka.findings import Findings
from lab.checkers.values import freeze, show
from quorate.errors import UsageError


class Partition:
    """The combined view of all clients of one partition."""

    def __init__(self, name: Any) -> None:
        self.name = name
        self.sends: dict[Any, Operation] = {}
        """The send operation of each message."""
        self.messages: dict[int, Any] = {}
        """The first message that was seen at each offset."""
        self.offsets: dict[Any, int] = {}
        """The first offset at which each message was seen."""
        self.polled: set[Any] = set()
        """The messages that any consumer received."""
        self.passed: list[tuple[int, int, str]] = []
        """The offset ranges that consumers have passed, as ``(start, exclusive end, consumer)``."""
        self.ends: list[tuple[int, int, str]] = []
        """The reads to the end, as ``(step, start, consumer)``. Each covers all that was acknowledged before
        ``step``.
        """
        self.deleted = 0
        """The offset before which messages may have been deleted."""

    def __str__(self) -> str:
        return show(self.name)


def records(operation: Operation) -> Iterator[tuple[Any, list[tuple[int, Any]]]]:
    """Yield each partition of a poll with its ``(offset, message)`` pairs. Raise UsageError for an invalid result."""
    result = operation.result
    if result is None:
        return
    if not isinstance(result, dict):
        raise UsageError(f"a poll returned {show(result)}, expected {{partition: [[offset, message], …]}}")
    for name, found in result.items():
        if not isinstance(found, list | tuple):
            raise UsageError(f"a poll returned {show(found)} of {show(name)}, expected a list of [offset, message]")
        yield name, list(_pairs(name, found))


def _pairs(name: Any, found: Iterable[Any]) -> Iterator[tuple[int, Any]]:
    for pair in found:
        if not isinstance(pair, list | tuple) or len(pair) != 2 or type(pair[0]) is not int:
            raise UsageError(f"a poll returned {show(pair)} of {show(name)}, expected [offset, message]")
        yield pair[0], freeze(pair[1])


def partitions_of(history: History, findings: Findings, *, idempotent: bool) -> dict[Any, Partition]:
    """Build the partitions, and find inconsistent offsets, duplicates and reads of unwritten messages.

    Raises:
        UsageError: An operation does not belong to a Kafka history.
    """
    partitions: dict[Any, Partition] = {}

    def learn(operation: Operation) -> None:
        _learn(operation, partitions)

    def see(operation: Operation) -> None:
        _see(operation, partitions, findings, idempotent)

    # The outcome of a send must be known before a read of its message is checked.
    for step in (learn, see):
        for number, operation in enumerate(history.operations):
            try:
                step(operation)
            except UsageError as error:
                raise UsageError(f"{history.location(number)}: {error}") from None
    return partitions


def _learn(operation: Operation, partitions: dict[Any, Partition]) -> None:
    """Validate an operation, and record what the checks of reads need."""
    name, key, value = operation.name, operation.key, operation.value
    if name == "send":
        partition = partitions.setdefault(key, Partition(key))
        message = freeze(value)
        if message in partition.sends:
            raise UsageError(f"{show(value)} is sent to {show(key)} a second time; messages must be unique")
        if operation.outcome == "ok" and operation.result is not None and type(operation.result) is not int:
            raise UsageError(f"the result of a send is {show(operation.result)}, expected its offset")
        partition.sends[message] = operation
    elif name == "delete":
        partition = partitions.setdefault(key, Partition(key))
        if operation.outcome != "fail":
            partition.deleted = max(partition.deleted, value)
    elif name == "assign":
        if not isinstance(value, dict):
            raise UsageError(f"an assign of {show(value)}, expected {{partition: offset}}")
    elif name != "poll":
        raise UsageError(f"the model kafka does not support the operation {name!r}, only send, assign, poll and delete")


def _see(operation: Operation, partitions: dict[Any, Partition], findings: Findings, idempotent: bool) -> None:
    """Record the offsets that a successful send or poll shows."""
    process = operation.process
    if operation.outcome != "ok":
        return
    if operation.name == "send" and operation.result is not None:
        _record_offset(
            partitions[operation.key], operation.result, freeze(operation.value), process, findings, idempotent
        )
    elif operation.name == "poll":
        for name, found in records(operation):
            partition = partitions.setdefault(name, Partition(name))
            for offset, message in found:
                _read(partition, message, process, findings)
                _record_offset(partition, offset, message, process, findings, idempotent)


def _read(partition: Partition, message: Any, consumer: str, findings: Findings) -> None:
    if message in partition.polled:
        return
    partition.polled.add(message)
    send = partition.sends.get(message)
    if send is None:
        findings.add("unwritten read", f"{consumer} read {show(message)} in {partition}, which was never sent")
    elif send.outcome == "fail" and send.finished != NEVER:
        findings.add(
            "aborted read", f"{consumer} read {show(message)} in {partition}, whose send by {send.process} failed"
        )


def _record_offset(
    partition: Partition, offset: int, message: Any, process: str, findings: Findings, idempotent: bool
) -> None:
    """Record that ``process`` saw ``message`` at ``offset``."""
    there = partition.messages.setdefault(offset, message)
    if there != message:
        findings.add(
            "inconsistent offsets",
            f"offset {offset} of {partition} has {show(message)} for {process}, and {show(there)} for others",
        )
    first = partition.offsets.setdefault(message, offset)
    if first != offset and idempotent:
        findings.add("duplicate", f"{show(message)} is in {partition} at the offsets {first} and {offset}")
