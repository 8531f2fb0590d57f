"""The checks of acknowledged sends: a message is not lost, and follows all that were acknowledged before it."""

from collections.abc import Sequence
from typing import Any

from lab.checkers.history import Operation
from lab.checkers.kafka.findings import Findings
from lab.checkers.kafka.partition import Partition
from lab.checkers.values import freeze, show


def check(partitions: dict[Any, Partition], findings: Findings, *, idempotent: bool) -> None:
    for partition in partitions.values():
        acknowledged = [send for send in partition.sends.values() if send.outcome == "ok"]
        _check_losses(partition, acknowledged, findings)
        _check_order(partition, [send for send in acknowledged if send.result is not None], findings, idempotent)


def _check_losses(partition: Partition, acknowledged: Sequence[Operation], findings: Findings) -> None:
    """Report each unread message whose offset a consumer passed, or that a later read to the end missed."""
    passed = _merged(partition.passed)
    for send in acknowledged:
        if freeze(send.value) in partition.polled or (send.result is not None and send.result < partition.deleted):
            continue
        reader = _reader(partition, passed, send)
        if reader:
            where = f"{partition}" if send.result is None else f"offset {send.result} of {partition}"
            findings.add(
                "lost write",
                f"{show(send.value)} was acknowledged to {send.process} at {where}; it was never read, although "
                f"{reader} went past it",
            )


def _reader(partition: Partition, passed: list[tuple[int, int, str]], send: Operation) -> str:
    """Return a consumer that should have read the message, or an empty string."""
    offset = send.result
    if offset is not None:
        for first, below, process in passed:
            if first <= offset < below:
                return process
    for began, first, process in partition.ends:
        if send.finished < began and first <= (offset or 0):
            return process
    return ""


def _merged(passed: list[tuple[int, int, str]]) -> list[tuple[int, int, str]]:
    """Merge overlapping ranges. Each result keeps one of its consumers."""
    merged: list[tuple[int, int, str]] = []
    for first, below, process in sorted(passed):
        if merged and first <= merged[-1][1]:
            if below > merged[-1][1]:
                merged[-1] = (merged[-1][0], below, process)
        else:
            merged.append((first, below, process))
    return merged


def _check_order(partition: Partition, sends: Sequence[Operation], findings: Findings, idempotent: bool) -> None:
    """Check that each send has a higher offset than all sends that completed before its invocation.

    The sends of one idempotent producer must be ordered even if they were concurrent. ``sends`` is in invocation order.
    """
    ended = sorted(sends, key=lambda send: send.finished)
    taken = 0
    highest: Operation | None = None
    own: dict[str, Operation] = {}
    for send in sends:
        while ended[taken].finished < send.began:
            if highest is None or ended[taken].result > highest.result:
                highest = ended[taken]
            taken += 1
        before = own.get(send.process) if idempotent else None
        if before is None or before.result < send.result:
            own[send.process] = send
            before = highest
        if before is not None and before.result >= send.result:
            findings.add(
                "non-monotonic send",
                f"{send.process} was given offset {send.result} of {partition} for {show(send.value)}, after "
                f"{before.process} was given {before.result}",
            )
