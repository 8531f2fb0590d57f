"""The disk that the logs of a directory share, and multi-step tasks on it.

A task is a generator that yields a step, and resumes with the step's result. Retention, compaction and checkpoints
therefore read like blocking code, while the event loop serves requests between their steps. A failed step raises
StorageError in the generator. If the generator does not catch it, the whole directory goes offline. Any other
exception ends only its task, unless that task is ``essential``.

The appends of one iteration of the event loop are submitted together, as one write per log. All other operations must
go through the volume too, so that they stay in order with the appends.

Writes, truncations and renames share one queue. Syncs and removals run outside it, because they can take seconds for a
large file, and must not delay an append. The exception is a checkpoint that the next writes would make wrong: it is
rewritten and synced inside the queue.
"""

from collections import OrderedDict, deque
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from functools import partial
from logging import getLogger
from typing import Any, Final, Protocol, TypeVar

from quorate.common.disk import Done, File, LogDisk, Operation
from quorate.common.environment import Environment
from quorate.common.time_units import MILLISECOND
from quorate.errors import StorageError, TooManyOpenFilesError
from quorate.servers.kafka.log.file_names import DAMAGED, TAIL
from quorate.servers.kafka.log.schedule import DEFAULT_SCHEDULE
from quorate.servers.kafka.log.tail_cache import TailCache
from quorate.servers.kafka.protocol import ErrorCode, KafkaError

logger = getLogger(__name__)

Step = Callable[[Callable[[Any], None]], None]
"""An asynchronous operation. It calls its argument with the result, immediately or later."""
Steps = Generator[Step, Any]
Result = TypeVar("Result")

_CACHED_ENTRIES_MAX: Final = 1 << 20
"""The maximum number of cached index entries over all logs of the directory. That many entries take 8 MB."""
_REOPEN_DELAY: Final = 20 * MILLISECOND


class Appender(Protocol):
    """A log whose appends the volume submits."""

    def take_writes(self, operations: list[Operation]) -> None:
        """Add the writes for the appends since the previous call to ``operations``."""

    def written(self) -> None:
        """Handle the completion of the oldest writes that were taken."""


class Volume:
    """The disk of a log directory, with its failure state and caches.

    ``failed(reason)`` is called once when the disk fails. ``error`` is what every log returns from then on.
    """

    def __init__(self, env: Environment, disk: LogDisk, failed: Callable[[str], None]) -> None:
        self.env = env
        self.disk = disk
        self.error: KafkaError | None = None
        self.full = False
        """Whether the broker waits for free space. It then neither replicates records nor compacts them."""
        self.set_aside: set[str] = set()
        """The paths that were set aside and need the operator's attention, for as long as they exist.

        They make ``quorate status`` fail. Paths that are part of a repair, or that result from a crash, a deletion or
        a reassignment, do not count.
        """
        self._failed = failed
        self.indexes: OrderedDict[object, tuple[Any, Any]] = OrderedDict()
        """The cached index entries of recently read segments, least recently used first."""
        self._cached = 0
        self.tails = TailCache()
        self._appenders: list[Appender] = []
        """The logs with appends that are not submitted yet."""
        self.schedule = DEFAULT_SCHEDULE
        """The current settings, which the directory sets."""
        self.on_start_offset_change: Callable[[], None] = lambda: None
        """The directory's callback for when a log start offset has increased."""
        self.on_truncation: Callable[[], None] = lambda: None
        """The directory's callback for when a log is being truncated below its checkpointed offsets.

        Operations that are submitted after the call are not executed before the checkpoints are lowered durably.
        """
        self._held: list[tuple[Sequence[Operation], Done]] | None = None
        """The submissions that wait for ``release``, or None if the queue is not held."""
        self._submitted_at: deque[int] = deque()
        """The time of each submission that the disk has not completed, oldest first."""

    def close(self) -> None:
        """Close the volume. Operations that fail from now on are not reported as a disk failure."""
        self.error = self.error or KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, "the log directory is closed")

    def fail(self, error: StorageError) -> None:
        """Take the directory offline."""
        if self.error is None:
            self.error = KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, f"the log directory has failed: {error}")
            self._failed(str(error))

    def check(self, error: StorageError | None) -> None:
        """Handle the result of operations that nothing waits for."""
        if error is not None:
            self.fail(error)

    def failure(self) -> KafkaError:
        """Return a new copy of ``error``. An exception keeps its traceback, so callers must not share one."""
        assert self.error is not None
        return KafkaError(self.error.code, self.error.message)

    def aside_path(self, path: str, *, tail: bool = False) -> str:
        """Return the name under which a segment, or a part of it, is set aside.

        Unless ``tail`` is true, the name is also added to ``set_aside``.
        """
        target = f"{path}.{self.env.wall_ms()}{TAIL if tail else DAMAGED}"
        if not tail:
            self.set_aside.add(target)
        return target

    # ---- the write queue

    def enqueue(self, operations: Sequence[Operation], done: Done) -> None:
        """Submit operations to the disk, after all appends so far."""
        self.submit_appends()
        self._submit(operations, done)

    def _submit(self, operations: Sequence[Operation], done: Done) -> None:
        if self._held is None:
            self.disk.submit(operations, self._timed(done))
        else:
            self._held.append((operations, done))

    def _timed(self, done: Done) -> Done:
        self._submitted_at.append(self.env.now())
        return partial(self._completed, done)

    def _completed(self, done: Done, error: StorageError | None) -> None:
        self._submitted_at.popleft()
        done(error)

    @property
    def write_delay(self) -> int:
        """The time for which the oldest unfinished submission has waited for the disk, or 0."""
        return self.env.now() - self._submitted_at[0] if self._submitted_at else 0

    @property
    def held(self) -> bool:
        """Whether submissions wait for ``release``."""
        return self._held is not None

    def hold(self) -> None:
        """Hold back all further submissions until ``release``. The queue must not be held already."""
        self.submit_appends()
        self._held = []

    def release(self, first: Sequence[Operation]) -> None:
        """Submit ``first``, and then everything that was submitted since ``hold``."""
        held, self._held = self._held or [], None
        self._submit(first, self.check)
        for operations, done in held:
            self._submit(operations, done)

    def append_soon(self, log: Appender) -> None:
        """Submit the writes of ``log`` after the pending events, or earlier if another operation is submitted."""
        if not self._appenders:
            self.env.call_soon(self._execute_appends)
        self._appenders.append(log)

    def submit_appends(self) -> None:
        """Submit the appends so far without waiting for more."""
        if self._appenders:
            self._submit(*self._take_appends())

    def _execute_appends(self) -> None:
        if self._held is not None:
            self.submit_appends()
        elif self._appenders:
            operations, done = self._take_appends()
            self.disk.execute(operations, self._timed(done))

    def _take_appends(self) -> tuple[list[Operation], Done]:
        logs, self._appenders = self._appenders, []
        operations: list[Operation] = []
        for log in logs:
            log.take_writes(operations)
        return operations, partial(self._appended, iter(logs))

    def _appended(self, logs: Iterator[Appender], error: StorageError | None) -> None:
        if error is not None:
            self.fail(error)
            return
        try:
            for log in logs:
                log.written()
        except Exception:
            # A bug in one partition's callback must not stall the others.
            self.env.call_soon(partial(self._appended, logs, None))
            raise

    # ---- steps

    def run(self, steps: Steps) -> Task:
        """Start a task."""
        task = Task(self, steps)
        task.resume(None)
        return task

    def submit(self, *operations: Operation) -> Step:
        """Return a step that executes the operations, in order with all other submitted ones."""
        return lambda resume: self.enqueue(operations, resume)

    def flush(self, path: str) -> Step:
        """Return a step that syncs a file or directory."""
        return lambda resume: self.disk.flush(path, resume)

    def discard(self, path: str) -> Step:
        """Return a step that deletes a file or directory."""
        return lambda resume: self.disk.discard(path, resume)

    def open(self, path: str) -> Step:
        """Return a step whose result is the ``File``. If no descriptor is left, it waits for one."""

        def attempt(resume: Callable[[Any], None]) -> None:
            try:
                file = self.disk.file(path)
            except StorageError as error:
                if isinstance(error, TooManyOpenFilesError) and self.error is None:
                    self.env.call_at(self.env.now() + _REOPEN_DELAY, partial(self.open(path), resume))
                else:
                    resume(error)
            else:
                resume(file)

        return attempt

    def read(self, path: str, offset: int, length: int) -> Step:
        """Return a step whose result is the bytes read."""
        return lambda resume: self.open(path)(partial(_read, offset, length, resume))

    def gather(self, tasks: Iterable[Steps]) -> Step:
        """Return a step that runs the tasks concurrently. It ends after all of them, and fails with the first error.

        An error affects neither the other tasks nor the directory.
        """

        def start(resume: Callable[[Any], None]) -> None:
            running = [*tasks]
            remaining = len(running)
            failed: StorageError | None = None

            def run_one(task: Steps) -> Steps:
                nonlocal remaining, failed
                try:
                    yield from task
                except StorageError as error:
                    failed = failed or error
                remaining -= 1
                if not remaining:
                    resume(failed)

            for task in running:
                self.run(run_one(task))
            if not running:
                resume(None)

        return start

    def pause(self, resume: Callable[[Any], None]) -> None:
        """Yield to the event loop for one iteration. This method is a step."""
        self.env.call_soon(partial(resume, None))

    def in_turns(self, work: Generator[None, None, Result]) -> Generator[Step, Any, Result]:
        """Run ``work``, pause wherever it yields, and return its result."""
        while True:
            try:
                next(work)
            except StopIteration as end:
                result: Result = end.value
                return result
            yield self.pause

    def sleep(self, milliseconds: int) -> Step:
        """Return a step that waits."""

        def sleep(resume: Callable[[Any], None]) -> None:
            self.env.call_at(self.env.now() + milliseconds * MILLISECOND, partial(resume, None))

        return sleep

    def discard_later(self, paths: Iterable[str], delay_ms: int) -> Steps:
        """Delete files or directories after a delay."""
        yield self.sleep(delay_ms)
        yield self.submit()  # wait for their renames, however short the delay was
        for path in paths:
            yield self.discard(path)

    # ---- index cache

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


def essential(steps: Steps) -> Steps:
    """Run steps that the logs need in order to become durable. An unexpected exception counts as a disk failure."""
    try:
        yield from steps
    except StorageError:
        raise
    except Exception as error:
        logger.exception("an essential task of a log directory has failed")
        raise StorageError(f"internal error: {error!r}") from error


def _read(offset: int, length: int, resume: Callable[[Any], None], file: File | StorageError) -> None:
    if isinstance(file, StorageError):
        resume(file)
    else:
        file.read(offset, length, resume)


class _Crash:
    """The result of a step that has raised an unexpected exception."""

    def __init__(self, error: Exception) -> None:
        self.error = error


class Task:
    """A running generator of steps. A step that completes immediately does not deepen the stack."""

    __slots__ = ("_results", "_running", "_steps", "_volume", "done")

    def __init__(self, volume: Volume, steps: Steps) -> None:
        self._volume = volume
        self._steps = steps
        self._results: list[Any] = []
        self._running = False
        self.done = False

    def stop(self) -> None:
        """Run no further step. The task may call this itself, and then ends at its next ``yield``."""
        if not self.done:
            self.done = True
            if not self._running:
                self._steps.close()

    def resume(self, result: Any) -> None:
        """Continue the task with the result of its current step."""
        if not self.done:
            self._results.append(result)
            if not self._running:
                self._take_steps()

    def _is_live(self) -> bool:
        return not self.done

    def _begin(self, step: Step) -> None:
        try:
            step(self.resume)
        except Exception as error:
            if self.done or isinstance(error, (StorageError, KafkaError)):
                raise
            self._results = [_Crash(error)]

    def _take_steps(self) -> None:
        self._running = True
        steps = self._steps
        try:
            while self._results and self._is_live():
                result = self._results.pop()
                if isinstance(result, _Crash):
                    step = steps.throw(result.error)
                else:
                    step = steps.throw(result) if isinstance(result, StorageError) else steps.send(result)
                if self._is_live():
                    self._begin(step)
            if self.done:
                steps.close()
        except StopIteration:
            self.done = True
        except StorageError as error:
            self.done = True
            self._volume.fail(error)
        finally:
            self._running = False
