"""A log directory for directed scenarios, in which retention, the cleaner and the scrubber do not start."""

from collections.abc import Callable, Generator
from typing import Any

import pytest
from tests.support.kafka_logs import START_MS, LogBench, batch

from quorate.servers.kafka.log.file_names import LOG, MANIFEST, SNAPSHOT, base_of, path_of
from quorate.servers.kafka.log.manifest import Manifest, unpack_manifest
from quorate.servers.kafka.log.partition import PartitionLog
from quorate.servers.kafka.log.producer_state import ProducerStateManager
from quorate.servers.kafka.log.schedule import Schedule
from quorate.servers.kafka.log.volume import Result, Step, Steps
from quorate.servers.kafka.protocol import ErrorCode, KafkaError
from quorate.servers.kafka.protocol.batches import CONTROL, TRANSACTIONAL, Record, build

DAY_MS = 86_400_000
SIZE = len(batch())
"""The size of each batch that ``append`` and ``placed`` build by default."""


class Bench(LogBench):
    """The methods that take no log refer to ``t-0``."""

    schedule = Schedule(initial_delay=DAY_MS, scrub_rate=0)

    def filled(self, *counts: int) -> PartitionLog:
        """Return the committed log with one segment for each count of batches. A segment's number is its epoch."""
        log = self.log()
        for number, count in enumerate(counts):
            if number:
                log.roll(log.end_offset)
            append(log, count, number)
        return self.commit()

    def commit(self) -> PartitionLog:
        self.settle()
        self.log().high_watermark = self.log().end_offset
        return self.log()

    def end(self, clean: bool) -> None:
        if clean:
            self.stop()
        else:
            self.crash()

    def reopen(self) -> PartitionLog:
        return self.start().logs["t", 0]

    def restart(self, clean: bool = False) -> PartitionLog:
        self.end(clean)
        return self.reopen()

    def until(self, condition: Callable[[], object]) -> None:
        for _ in range(10_000):
            if condition():
                return
            assert self.scheduler.step()
        raise AssertionError("the condition never became true")

    def begin(self, steps: Generator[Step, Any, Result]) -> list[Result]:
        """Start a task, and return a list that gets its result."""
        results: list[Result] = []

        def work() -> Steps:
            results.append((yield from steps))

        self.log().volume.run(work())
        return results

    def run(self, steps: Generator[Step, Any, Result]) -> Result:
        results = self.begin(steps)
        self.until(lambda: results)
        return results[0]

    def content(self, base: int, suffix: str = LOG) -> bytearray:
        return self.files.file(path(base, suffix)).data

    def write(self, name: str, data: bytes | bytearray) -> None:
        file = self.files.get_or_create(name)
        file.resize(len(data))
        file.data[:] = data

    def cut(self, base: int, size: int, suffix: str = LOG) -> None:
        self.files.file(path(base, suffix)).resize(size)

    def bases(self, suffix: str = LOG) -> list[int | None]:
        """Return the offsets in the names of the files with this suffix."""
        return [base_of(name) for name in sorted(self.files.list("t-0")) if name.endswith(suffix)]

    def snapshots(self) -> list[int | None]:
        return self.bases(SNAPSHOT)

    def offsets(self) -> list[int]:
        """Return the base offsets of the batches that a consumer gets."""
        return [each.base_offset for each in self.all_batches(self.log())]

    def is_durable(self, name: str) -> bool:
        """Return whether a power loss would leave the file as it is."""
        durable = self.files.durable()
        return durable.exists(name) and self.files.exists(name) and durable.read(name) == self.disk.read(name)

    def manifest(self) -> Manifest:
        """Return the manifest that a power loss would leave."""
        found = unpack_manifest(self.files.durable().read(f"t-0/{MANIFEST}"))
        assert found is not None
        return found


def path(base: int, suffix: str = LOG) -> str:
    return path_of("t-0", base, suffix)


def append(log: PartitionLog, count: int = 1, epoch: int = 0) -> None:
    """Append batches of one record, whose timestamp is ``START_MS`` plus its offset."""
    for _ in range(count):
        log.append_as_leader(batch(time=START_MS + log.end_offset), epoch, START_MS)


def placed(offset: int, epoch: int = 0, count: int = 1, size: int = 10) -> bytes:
    """Return a batch as it is in a log."""
    return batch(count, size=size, time=START_MS + offset % DAY_MS, base_offset=offset, leader_epoch=epoch)


def produce(log: PartitionLog, producer: int = 7, transactional: bool = False, key: bytes = b"k") -> None:
    """Append the producer's next batch."""
    state = log.producers.states.get(producer)
    data = batch(
        keys=[key],
        attributes=TRANSACTIONAL * transactional,
        producer_id=producer,
        producer_epoch=0,
        base_sequence=state.next_sequence if state else 0,
    )
    log.append_as_leader(data, max(log.epochs.latest, 0), START_MS)


def marker(producer: int = 7, abort: bool = False, epoch: int = 0) -> bytes:
    record = Record(bytes((0, 0, 0, not abort)), bytes(6), START_MS)
    return build([record], attributes=TRANSACTIONAL | CONTROL, producer_id=producer, producer_epoch=epoch)


def end_transaction(log: PartitionLog, producer: int = 7, abort: bool = False) -> None:
    log.append_as_leader(marker(producer, abort), max(log.epochs.latest, 0), START_MS, client=False)


def aborted_transaction(log: PartitionLog, producer: int = 7) -> None:
    produce(log, producer, transactional=True)
    end_transaction(log, producer, abort=True)


def finished(steps: Generator[None, None, Result]) -> Result:
    """Run all steps, and return their result."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: Result = end.value
            return result


def snapshot_of(producers: ProducerStateManager) -> bytes:
    return b"".join(finished(producers.pack()))


def error_of(call: Callable[[], object]) -> ErrorCode:
    with pytest.raises(KafkaError) as raised:
        call()
    return raised.value.code
