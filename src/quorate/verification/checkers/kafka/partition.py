"""What a history tells of each partition's log: which message is at which offset, who sent it, and what consumers have been over."""

from collections.abc import Iterable, Iterator
from typing import Any

from quorate.errors import UsageError
from quorate.verification.checkers.kafka.findings import Findings
from quorate.verification.history import NEVER, History, Operation
from quorate.verification.values import freeze, show


class Partition:
    """One partition, as everybody together saw it."""

    __slots__ = ("deleted", "ends", "messages", "name", "offsets", "passed", "polled", "sends")

    def __init__(self, name: Any) -> None:
        self.name = name
        self.sends: dict[Any, Operation] = {}
        """By message."""
        self.messages: dict[int, Any] = {}
        """By offset: the first message that was seen there."""
        self.offsets: dict[Any, int] = {}
        """By message: the first offset at which it was seen."""
        self.polled: set[Any] = set()
        """Messages that a consumer got."""
        self.passed: list[tuple[int, int, str]] = []
        """(from, below, consumer): offsets that a consumer has been over."""
        self.ends: list[tuple[int, int, str]] = []
        """(step, from, consumer): from that offset on, the consumer read all that was acknowledged before that step."""
        self.deleted = 0
        """Messages before this offset may be gone."""

    def __str__(self) -> str:
        return show(self.name)


def records(operation: Operation) -> Iterator[tuple[Any, list[tuple[int, Any]]]]:
    """Of a poll: each partition's name with (offset, message) pairs. Raises UsageError."""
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
    """Finds inconsistent offsets, duplicates, and reads of what was not written. Raises UsageError for what is no operation of Kafka's histories."""
    partitions: dict[Any, Partition] = {}

    def learn(operation: Operation) -> None:
        _learn(operation, partitions)

    def see(operation: Operation) -> None:
        _see(operation, partitions, findings, idempotent)

    # whether a send failed must be known before its message is met
    for step in (learn, see):
        for number, operation in enumerate(history.operations):
            try:
                step(operation)
            except UsageError as error:
                raise UsageError(f"{history.place(number)}: {error}") from None
    return partitions


def _learn(operation: Operation, partitions: dict[Any, Partition]) -> None:
    """Of an operation what must be known before reads are judged; its shape."""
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
        raise UsageError(f"the model kafka knows no operation {name!r}, only send, assign, poll and delete")


def _see(operation: Operation, partitions: dict[Any, Partition], findings: Findings, idempotent: bool) -> None:
    """Of a send or poll that succeeded: what is where."""
    process = operation.process
    if operation.outcome != "ok":
        return
    if operation.name == "send" and operation.result is not None:
        _place(partitions[operation.key], operation.result, freeze(operation.value), process, findings, idempotent)
    elif operation.name == "poll":
        for name, found in records(operation):
            partition = partitions.setdefault(name, Partition(name))
            for offset, message in found:
                _read(partition, message, process, findings)
                _place(partition, offset, message, process, findings, idempotent)


def _read(partition: Partition, message: Any, consumer: str, findings: Findings) -> None:
    if message in partition.polled:
        return
    partition.polled.add(message)
    send = partition.sends.get(message)
    if send is None:
        findings.add("unwritten read", f"{consumer} read {show(message)} in {partition}, and nobody sent that")
    elif send.outcome == "fail" and send.finished != NEVER:
        findings.add(
            "aborted read", f"{consumer} read {show(message)} in {partition}, whose send by {send.process} failed"
        )


def _place(partition: Partition, offset: int, message: Any, process: str, findings: Findings, idempotent: bool) -> None:
    """``process`` says that ``message`` is at ``offset``."""
    there = partition.messages.setdefault(offset, message)
    if there != message:
        findings.add(
            "inconsistent offsets",
            f"offset {offset} of {partition} has {show(message)} for {process}, and {show(there)} for others",
        )
    first = partition.offsets.setdefault(message, offset)
    if first != offset and idempotent:
        findings.add("duplicate", f"{show(message)} is in {partition} at the offsets {first} and {offset}")
