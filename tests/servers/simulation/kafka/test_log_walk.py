"""Checks a log against a model through random appends, truncations, clean stops and crashes."""

from collections.abc import Iterable
from random import Random
from typing import Any

import pytest
from tests.support.kafka_logs import START_MS, LogBench, batch

from quorate.servers.kafka.log.integrity.checkpointer import checkpoint
from quorate.servers.kafka.log.retention import delete_old_segments
from quorate.servers.kafka.log.settings import LogConfig
from quorate.servers.kafka.log.volume import Task
from quorate.servers.kafka.protocol.batches import BatchHeader, batches, set_log_fields

pytestmark = pytest.mark.slow

BatchKey = tuple[int, int, int, int]
"""A batch's first offset, last offset, leader epoch and CRC."""


def key_of(found: BatchHeader) -> BatchKey:
    return found.base_offset, found.last_offset, found.leader_epoch, found.crc


class Walk:
    """A random walk over one log. ``model`` has its current batches, and ``ever`` has all batches that it ever held."""

    def __init__(self, seed: int) -> None:
        random = self.random = Random(seed)
        self.synced = random.random() < 0.5
        self.compacted = random.random() < 0.5
        """Whether the leader's log has gaps from compaction."""
        self.bench = LogBench(
            seed,
            segment_bytes=random.choice((1700, 2500, 6000)),
            index_interval_bytes=random.choice((0, 100, 1000)),
            flush_messages=1 if self.synced else 1 << 62,
            file_delete_delay_ms=10,
            cleanup_policy="compact,delete" if self.compacted else "delete",
        )
        self.checkpoints = seed not in REGRESSION_SEEDS and seed % 4 > 0
        self._checkpoint: Task | None = None
        self.epoch = 0
        self.model: list[BatchKey] = []
        self.ever: set[BatchKey] = set()
        self.sequences: dict[int, int] = {}
        self.log = self.bench.log()

    def steps(self, count: int) -> None:
        actions = [self.append] * 12 + [self.follow] * 3 + [self.read] * 4 + [self.wait] * 4
        actions += [self.truncate, self.truncate, self.lead, self.lead, self.stop, self.kill, self.lose_power]
        actions += [self.truncate_fully, self.delete_before, self.delete_old, self.delete_topic]
        actions += [self.checkpoint] * 4 if self.checkpoints else []
        for _ in range(count):
            self.random.choice(actions)()
            assert not self.bench.failures
        self.check_settled()

    # ---- actions

    def append(self) -> None:
        producer = self.random.choice((-1, -1, 7, 8))
        count = self.random.randint(1, 5)
        header: dict[str, Any] = {}
        if producer >= 0:
            sequence = self.sequences.get(producer, 0)
            header = {"producer_id": producer, "producer_epoch": 0, "base_sequence": sequence}
            self.sequences[producer] = sequence + count
        size = self.random.choice((1, 20, 300))
        keys = [self.random.randbytes(8) for _ in range(count)]
        data = batch(count, size=size, time=START_MS + self.random.randint(0, 1000), keys=keys, **header)
        end = self.log.end_offset
        appended = self.log.append_as_leader(data, self.epoch, START_MS)
        assert appended.first_offset == end >= (self.model[-1][1] + 1 if self.model else 0)
        assert (appended.last_offset, appended.duplicate) == (appended.first_offset + count - 1, False)
        self._appended(data, appended.first_offset)
        if producer >= 0 and self.random.random() < 0.3:
            again = self.log.append_as_leader(data, self.epoch, START_MS)
            assert (again.first_offset, again.last_offset, again.duplicate) == (
                appended.first_offset,
                appended.last_offset,
                True,
            )

    def _appended(self, data: bytes, offset: int) -> bytes:
        placed = bytearray(data)
        set_log_fields(placed, 0, offset, self.epoch)
        ((_, found),) = batches(placed)
        self.model.append(key_of(found))
        self.ever.add(key_of(found))
        return bytes(placed)

    def follow(self) -> None:
        data = b""
        for _ in range(self.random.randint(1, 8)):
            offset = max(self.log.end_offset, self.model[-1][1] + 1 if self.model else 0)
            offset += self.random.choice((0, 0, 0, 3)) if self.compacted else 0
            data += self._appended(batch(1, size=50, keys=[self.random.randbytes(8)]), offset)
        self.log.append_as_follower(data + data[: self.random.randint(0, 70)], self.epoch)
        assert self.log.end_offset == self.model[-1][1] + 1

    def lead(self) -> None:
        self.epoch += 1
        self.log.epochs.assign(self.epoch, self.log.end_offset)

    def wait(self) -> None:
        for _ in range(self.random.randint(1, 50)):
            self.bench.scheduler.step()

    def checkpoint(self) -> None:
        """Start to move the recovery point into the active segment. The next actions may overlap with that."""
        if self._checkpoint is None or self._checkpoint.done:
            self.log.high_watermark = self.random.choice((self.log.high_watermark, self.log.written_offset))
            self._checkpoint = self.log.tasks.run(checkpoint(self.log))
        if self.random.random() < 0.6:
            while not self._checkpoint.done:
                self.bench.scheduler.step()

    def read(self) -> None:
        """Read some batches from a random offset and compare them with the model."""
        written = [each for each in self.model if each[1] < self.log.written_offset]
        if not written:
            return
        offset = self.random.randint(self.log.start_offset, written[-1][1])
        below = self.random.choice((self.log.end_offset, self.random.choice(written)[0]))
        most = self.random.choice((1, 500, 5000))
        found = [key_of(each) for _, each in batches(self.bench.fetch(self.log, offset, most, below))]
        expected = [each for each in written if offset <= each[1] < below]
        assert found == expected[: len(found)]
        assert bool(found) == bool(expected)

    def truncate(self) -> None:
        offset = self.random.choice(self.model)[0] if self.model else 0
        self.bench.truncate(self.log, offset)
        self.model = [each for each in self.model if each[1] < offset]
        assert not self.model or self.model[-1][1] < self.log.end_offset <= offset
        self._resume_producers()

    def truncate_fully(self) -> None:
        start = self.log.end_offset + self.random.choice((0, 5, -3))
        self.log.truncate_fully(max(start, 0))
        assert self.log.start_offset == self.log.end_offset == max(start, 0)
        self.model = []
        self._resume_producers()

    def delete_before(self) -> None:
        self.log.high_watermark = self.log.written_offset
        offset = self.random.randint(0, self.log.high_watermark)
        self.log.delete_before(offset)
        self._trim_model()

    def delete_old(self) -> None:
        """Apply retention by size."""
        self.log.high_watermark = self.log.written_offset
        settings = self.log.settings
        self.log.settings = LogConfig({**self.bench.values, "retention.bytes": self.random.choice((-1, 0, 3000))})
        delete_old_segments(self.log, START_MS)
        self.log.settings = settings
        self._trim_model()

    def _trim_model(self) -> None:
        assert self.log.start_offset >= self.log.segments.all[0].base_offset
        self.model = [each for each in self.model if each[1] >= self.log.start_offset]

    def delete_topic(self) -> None:
        self.bench.directory.delete(self.log)
        self.log = self.bench.log()
        assert self.log.end_offset == 0
        self.model = []
        self._resume_producers()

    def stop(self) -> None:
        self.bench.stop()
        self.bench.start()
        self._checkpoint = None
        self.log = self.bench.log()
        self.check_settled()

    def kill(self) -> None:
        written = self.log.written_offset
        self.bench.crash()
        self._restart(written)

    def lose_power(self) -> None:
        durable = self.log.durable_offset if self.synced else 0
        self.bench.crash(power_lost=True)
        self._restart(durable)

    def _restart(self, safe: int) -> None:
        """Restart, and check that the log is unchanged below ``safe``. Truncated batches may reappear above it."""
        self.bench.start()
        self._checkpoint = None
        self.log = self.bench.log()
        found = [key_of(each) for each in self.bench.all_batches(self.log)]
        kept = [each for each in self.model if each[1] < safe]
        # A raised log start offset may be lost.
        begun = [each for each in found if each[1] >= kept[0][1]] if kept else found
        assert begun[: len(kept)] == kept
        assert set(found) <= self.ever
        assert [each[2] for each in found] == sorted([each[2] for each in found])
        self.model = found
        self._resume_producers()

    def _resume_producers(self) -> None:
        """Continue each producer from the sequence number that the log has for it."""
        self.sequences = {producer: state.next_sequence for producer, state in self.log.producers.states.items()}
        self.check_states()

    # ---- invariants

    def check_settled(self) -> None:
        self.bench.settle()
        assert self.log.written_offset == self.log.durable_offset == self.log.end_offset
        assert [
            key_of(each) for each in self.bench.all_batches(self.log, self.random.choice((1, 700, 1 << 30)))
        ] == self.model
        self.check_states()

    def check_states(self) -> None:
        """Check that the leader epoch cache matches the batches."""
        epochs = self.log.epochs
        for first, last, epoch, _ in self.model:
            assert epochs.epoch_of(max(first, self.log.start_offset)) == epochs.epoch_of(last) == epoch
        entries = epochs.entries()
        assert entries == sorted(entries)
        assert len({start for _, start in entries}) == len(entries)


REGRESSION_SEEDS = (1128, 1725, 3862, 900409)
"""Seeds that once found a bug."""


@pytest.mark.parametrize(
    "seeds",
    [
        *(
            pytest.param(range(part * 40, part * 40 + 40), marks=() if part < 4 else pytest.mark.soak)
            for part in range(8)
        ),
        REGRESSION_SEEDS,
    ],
    ids=str,
)
def test_log_matches_the_model(seeds: Iterable[int], monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("partition", "scanner"):
        monkeypatch.setattr(f"quorate.servers.kafka.log.{module}.RECENT", 6)
    monkeypatch.setattr("quorate.servers.kafka.log.files.log_files.UNSAVED", 3)
    for seed in seeds:
        walk = Walk(seed)
        try:
            walk.steps(60)
        except BaseException as error:
            error.add_note(f"seed {seed}")
            raise
