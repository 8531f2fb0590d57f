"""A Kafka log directory on a virtual disk, with helpers that build and read record batches."""

from collections.abc import Callable, Sequence
from itertools import pairwise
from random import Random
from typing import Any

from lab.simulation.engine.disk.device import VirtualDisk
from lab.simulation.engine.disk.files import VirtualFiles
from lab.simulation.engine.scheduler import RandomStream, Scheduler
from quorate.common.environment import Handler, Listener
from quorate.common.time_units import MILLISECOND
from quorate.errors import StorageError
from quorate.servers.kafka.log.directory import LogDirectory
from quorate.servers.kafka.log.meta_properties import MetaProperties
from quorate.servers.kafka.log.partition import PartitionLog
from quorate.servers.kafka.log.reader import FileSlice
from quorate.servers.kafka.log.schedule import Schedule
from quorate.servers.kafka.log.settings import LogConfig
from quorate.servers.kafka.protocol import KafkaError
from quorate.servers.kafka.protocol.batches import BatchHeader, Record, batches, build, check_crc, records

START_MS = 1_700_000_000_000
TOPIC_ID = bytes(range(16))


class _Timer:
    def __init__(self, callback: Callable[[], None]) -> None:
        self.callback: Callable[[], None] | None = callback

    def cancel(self) -> None:
        self.callback = None

    def fire(self) -> None:
        if self.callback is not None:
            self.callback()


class VirtualTime:
    """An environment without a network. Callbacks stop when ``alive`` is False, as if the process had exited."""

    def __init__(self, scheduler: Scheduler, seed: int) -> None:
        self.random = Random(seed)
        self.alive = True
        self._scheduler = scheduler

    def now(self) -> int:
        return self._scheduler.now

    def wall_ms(self) -> int:
        return START_MS + self._scheduler.now // MILLISECOND

    def secret(self, size: int) -> bytes:
        return self.random.randbytes(size)

    def call_soon(self, callback: Callable[[], None]) -> None:
        self._scheduler.after(0, self._enter, callback)

    def next_period(self, period: int, phase: int = 0) -> int:
        return self.now() + period

    def call_at(self, when: int, callback: Callable[[], None]) -> _Timer:
        timer = _Timer(callback)
        self._scheduler.at(when, self._enter, timer.fire)
        return timer

    def _enter(self, callback: Callable[[], None]) -> None:
        if self.alive:
            callback()

    def listen(
        self, host: str, port: int, accept: Callable[[], Handler], backlog: int = 0, *, members: bool = False
    ) -> Listener:
        raise NotImplementedError

    def connect(self, host: str, port: int, handler: Handler, timeout: int) -> None:
        raise NotImplementedError


class LogBench:
    """A log directory under test. ``values`` configure every topic, and ``failures`` collects directory failures."""

    schedule = Schedule()

    def __init__(self, seed: int = 1, **values: Any) -> None:
        self.scheduler = Scheduler()
        self.files = VirtualFiles(RandomStream(seed, "files"), "data")
        self.disk = VirtualDisk(self.scheduler, RandomStream(seed, "disk"), self.files, MILLISECOND)
        self.values = {name.replace("_", "."): value for name, value in values.items()}
        self.failures: list[str] = []
        self.known = True
        """Whether the topics' settings are known when logs are opened."""
        self._random = Random(seed)
        self.directory = self.start()

    def start(self) -> LogDirectory:
        self.env = VirtualTime(self.scheduler, self._random.getrandbits(32))
        self.disk.open(lambda call: call())
        identity = MetaProperties(1, "cluster", bytes(16))
        self.directory = LogDirectory(
            self.env, self.disk, identity, self._settings, self.failures.append, schedule=self.schedule
        )
        assert self.wait(self.directory.open) is None
        return self.directory

    def _settings(self, topic: str) -> LogConfig:
        return LogConfig(self.values if self.known else {}, self.known)

    def stop(self, epoch: int = 5) -> None:
        """Shut down cleanly."""
        assert self.wait(lambda done: self.directory.close(epoch, done)) is None
        self.env.alive = False

    def crash(self, power_lost: bool = False) -> None:
        self.env.alive = False
        self.disk.crash(power_lost)

    def log(self, topic: str = "t", partition: int = 0) -> PartitionLog:
        found = self.directory.logs.get((topic, partition))
        return self.directory.create(topic, partition, TOPIC_ID) if found is None else found

    def wait(self, operation: Callable[[Callable[[Any], None]], None]) -> Any:
        """Start an operation that takes a callback, run the scheduler until it completes, and return its result."""
        results: list[Any] = []
        operation(results.append)
        while not results:
            assert self.scheduler.step(), (
                f"the operation did not complete, and no event is pending; failures: {self.failures}"
            )
        (result,) = results
        return result

    def settle(self, milliseconds: int = 1000) -> None:
        end = self.scheduler.now + milliseconds * MILLISECOND
        self.scheduler.at(end, lambda: None)
        while self.scheduler.now < end:
            self.scheduler.step()

    def truncate(self, log: PartitionLog, offset: int) -> None:
        """Truncate, and wait until that has taken effect in memory."""
        log.truncate(offset)
        while log.truncating:
            assert self.scheduler.step()

    # ---- Reading the log

    def fetch(
        self,
        log: PartitionLog,
        offset: int,
        max_bytes: int = 1 << 30,
        below: int = 1 << 62,
        *,
        at_least_one: bool = True,
    ) -> bytes:
        """Return the bytes of one read. Raises KafkaError if the read fails."""
        found = self.wait(lambda done: log.read(offset, max_bytes, below, done, at_least_one=at_least_one))
        if isinstance(found, KafkaError):
            raise found
        assert isinstance(found, FileSlice)
        if not found.length:
            return b""
        data = self.wait(lambda done: found.file.read(found.position, found.length, done))
        assert not isinstance(data, StorageError)
        assert len(data) == found.length
        return bytes(data)

    def all_batches(self, log: PartitionLog, max_bytes: int = 1 << 30) -> list[BatchHeader]:
        """Return all written batches from the log start offset on, as a consumer would fetch them."""
        found: list[BatchHeader] = []
        offset = log.start_offset
        while data := self.fetch(log, offset, max_bytes):
            some = whole_batches(data)
            assert some[0].last_offset >= offset
            assert all(one.next_offset <= other.base_offset for one, other in pairwise(some))
            assert offset == log.start_offset or some[0].base_offset >= offset
            found += some
            offset = some[-1].next_offset
        return found


def whole_batches(data: bytes) -> list[BatchHeader]:
    """Return the batch headers, and check that ``data`` consists of complete batches with valid checksums."""
    found = list(batches(data))
    assert sum([batch.size for _, batch in found]) == len(data)
    for at, batch in found:
        check_crc(data, at, batch)
    return [batch for _, batch in found]


def all_records(data: bytes) -> list[Record]:
    return [record for at, batch in batches(data) for record in records(data, at, batch, 1 << 24)]


def batch(
    count: int = 1, *, time: int = START_MS, size: int = 10, keys: Sequence[bytes | None] = (), **header: int
) -> bytes:
    """Build a producer's batch. ``keys`` are the record keys (default: none), and ``size`` is the bytes per value."""
    return build([Record(keys[n] if keys else None, b"v" * size, time + n) for n in range(count)], **header)
