"""The disk of a log directory as its logs share it, and work on it that takes several steps.

Such work is a generator: it yields a step, and goes on with the step's result. So retention, compaction and checkpoints read as if they waited, and the loop serves requests
between their steps. A step that fails raises StorageError in the generator; one that lets it out ends the whole directory.
"""

from collections import OrderedDict
from collections.abc import Callable, Generator, Iterable
from functools import partial
from typing import Any, Final, TypeVar

from quorate.common.disk import LogDisk, Operation
from quorate.common.environment import MILLISECOND, Environment
from quorate.errors import StorageError
from quorate.kafka.log.schedule import DEFAULT_SCHEDULE
from quorate.kafka.protocol import ErrorCode, KafkaError

Step = Callable[[Callable[[Any], None]], None]
"""Does something, and calls the function it is given with the result, at once or later."""
Steps = Generator[Step, Any, None]
Result = TypeVar("Result")

_CACHED_ENTRIES_MAX: Final = 1 << 20
"""Index entries of segments that are read, over all logs of the directory: 8 MB."""


class Volume:
    """``failed(reason)`` is called once, when the disk has failed. ``error``: what every log answers from then on."""

    __slots__ = (
        "_cached",
        "_failed",
        "checkpoint_barrier",
        "disk",
        "env",
        "error",
        "indexes",
        "on_start_offset_change",
        "producer_expiration_ms",
    )

    def __init__(self, env: Environment, disk: LogDisk, failed: Callable[[str], None]) -> None:
        self.env = env
        self.disk = disk
        self.error: KafkaError | None = None
        self._failed = failed
        self.indexes: OrderedDict[object, tuple[Any, Any]] = OrderedDict()
        """Saved index entries of segments that are read, the least recently used first."""
        self._cached = 0
        self.producer_expiration_ms = DEFAULT_SCHEDULE.producer_expiration
        """Set by the directory: ``producer.id.expiration.ms``."""
        self.on_start_offset_change: Callable[[], None] = lambda: None
        """Set by the directory: a log starts later than before."""
        self.checkpoint_barrier: Callable[[], list[Operation]] = list
        """Set by the directory: operations after which its checkpoints say of all logs what is so now. Nothing that is submitted behind them is carried out before."""

    def close(self) -> None:
        """Nothing that ends from now on is a failure."""
        self.error = self.error or KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, "the log directory is closed")

    def fail(self, error: StorageError) -> None:
        if self.error is None:
            self.error = KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, f"the log directory has failed: {error}")
            self._failed(str(error))

    def check(self, error: StorageError | None) -> None:
        """For operations whose end nothing waits for."""
        if error is not None:
            self.fail(error)

    def failure(self) -> KafkaError:
        """``error``, anew for each that is told: an exception keeps where it was raised."""
        assert self.error is not None
        return KafkaError(self.error.code, self.error.message)

    # ---- steps

    def run(self, steps: Steps) -> "Task":
        run = Task(self, steps)
        run.resume(None)
        return run

    def submit(self, *operations: Operation) -> Step:
        """Carry out operations, in order with all others."""
        return lambda resume: self.disk.submit(operations, resume)

    def flush(self, path: str) -> Step:
        return lambda resume: self.disk.flush(path, resume)

    def discard(self, path: str) -> Step:
        return lambda resume: self.disk.discard(path, resume)

    def read(self, path: str, offset: int, length: int) -> Step:
        """The bytes."""

        def read(resume: Callable[[Any], None]) -> None:
            try:
                file = self.disk.file(path)
            except StorageError as error:
                resume(error)
            else:
                file.read(offset, length, resume)

        return read

    def gather(self, works: Iterable[Steps]) -> Step:
        """Do all of these side by side; the first error ends nothing but this step."""

        def start(resume: Callable[[Any], None]) -> None:
            running = [*works]
            left = len(running)
            failed: StorageError | None = None

            def do(work: Steps) -> Steps:
                nonlocal left, failed
                try:
                    yield from work
                except StorageError as error:
                    failed = failed or error
                left -= 1
                if not left:
                    resume(failed)

            for work in running:
                self.run(do(work))
            if not running:
                resume(None)

        return start

    def pause(self, resume: Callable[[Any], None]) -> None:
        """A step: let the loop have a turn."""
        self.env.call_soon(partial(resume, None))

    def sleep(self, milliseconds: int) -> Step:
        def sleep(resume: Callable[[Any], None]) -> None:
            self.env.call_at(self.env.now() + milliseconds * MILLISECOND, partial(resume, None))

        return sleep

    # ---- indexes that were read

    def cache_index(self, key: object, offsets: Any, positions: Any) -> None:
        self.evict_index(key)
        self.indexes[key] = (offsets, positions)
        self._cached += len(offsets)
        while self._cached > _CACHED_ENTRIES_MAX and len(self.indexes) > 1:
            _, (oldest, _) = self.indexes.popitem(last=False)
            self._cached -= len(oldest)

    def evict_index(self, key: object) -> None:
        found = self.indexes.pop(key, None)
        if found is not None:
            self._cached -= len(found[0])


class Task:
    """Steps under way. A step that ends at once does not deepen the stack."""

    __slots__ = ("_results", "_running", "_steps", "_volume", "done")

    def __init__(self, volume: Volume, steps: Steps) -> None:
        self._volume = volume
        self._steps = steps
        self._results: list[Any] = []
        self._running = False
        self.done = False

    def stop(self) -> None:
        """No further step is taken. The steps may call this themselves: they then end at their next ``yield``."""
        if not self.done:
            self.done = True
            if not self._running:
                self._steps.close()

    def resume(self, result: Any) -> None:
        if not self.done:
            self._results.append(result)
            if not self._running:
                self._take_steps()

    def _is_live(self) -> bool:
        return not self.done

    def _take_steps(self) -> None:
        self._running = True
        steps = self._steps
        try:
            while self._results and self._is_live():
                result = self._results.pop()
                step = steps.throw(result) if isinstance(result, StorageError) else steps.send(result)
                if self._is_live():
                    step(self.resume)
            if self.done:
                steps.close()
        except StopIteration:
            self.done = True
        except StorageError as error:
            self.done = True
            self._volume.fail(error)
        finally:
            self._running = False
