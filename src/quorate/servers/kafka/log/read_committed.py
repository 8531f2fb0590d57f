"""Reads at isolation level read_committed.

Consumers get all batches up to the last stable offset, and a list of the aborted transactions among them.
"""

from collections.abc import Callable, Generator
from functools import partial
from typing import Any

from quorate.servers.kafka.log.damage import DamageError
from quorate.servers.kafka.log.partition import PartitionLog
from quorate.servers.kafka.log.reader import FileSlice, read_aborted, retry_until_stable
from quorate.servers.kafka.log.transaction_index import unpack_aborted
from quorate.servers.kafka.log.volume import Step, Steps
from quorate.servers.kafka.protocol import KafkaError

AbortedTransactions = list[tuple[int, int]]
"""Pairs of producer id and first offset."""


def has_aborted(log: PartitionLog, offset: int) -> bool:
    """Return whether batches from ``offset`` on may be aborted, because an abort marker is among them."""
    for segment in reversed(log.segments.all):
        if segment.aborted_end > offset:
            return True
        if segment.base_offset <= offset:
            break
    return False


def read_committed(
    log: PartitionLog,
    aborted: AbortedTransactions,
    offset: int,
    max_bytes: int,
    below: int,
    done: Callable[[FileSlice | KafkaError], None],
    *,
    at_least_one: bool = True,
) -> None:
    """Read as ``PartitionLog.read`` does, and add the aborted transactions to ``aborted`` before calling ``done``.

    The list gets every aborted transaction that the batches may belong to, and possibly later ones.
    """

    def found(part: FileSlice | KafkaError) -> None:
        if isinstance(part, KafkaError) or not part.length or not has_aborted(log, offset):
            done(part)
        else:
            log.volume.run(_add_aborted(log, aborted, offset, part, done))

    unresolved = log.health.unresolved
    if unresolved is not None and offset < unresolved.end:
        if offset >= unresolved.offset:
            done(DamageError(unresolved))
            return
        below = min(below, unresolved.offset)
    log.read(offset, max_bytes, below, found, at_least_one=at_least_one)


def _add_aborted(
    log: PartitionLog,
    aborted: AbortedTransactions,
    offset: int,
    part: FileSlice,
    done: Callable[[FileSlice | KafkaError], None],
) -> Steps:
    try:
        aborted += yield from retry_until_stable(log, partial(_collect_aborted, log, offset, part.end))
    except KafkaError as error:
        done(error)
    else:
        done(part)


def _collect_aborted(log: PartitionLog, offset: int, end: int) -> Generator[Step, Any, AbortedTransactions]:
    found: AbortedTransactions = []
    complete = False

    def take(entries: bytes) -> None:
        nonlocal complete
        for entry in unpack_aborted(entries, offset):
            if complete:
                return
            if entry.first_offset < end:
                found.append((entry.producer_id, entry.first_offset))
            # Any transaction that was aborted later started after the range that is read.
            complete = entry.last_stable_offset >= end

    for segment in log.segments.starting_with(offset):
        if segment.aborted and not complete:
            yield from read_aborted(log, segment, take)
    return found
