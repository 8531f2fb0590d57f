"""The background tasks of one log. ``kafka.log.volume`` explains tasks and their steps."""

from collections.abc import Callable, Generator
from typing import Any

from quorate.servers.kafka.log.volume import Result, Step, Steps, Task, Volume, essential


def _ignore() -> None:
    pass


class LogTasks:
    """The tasks that write to a log's directory, and the callbacks with which they notify the replica.

    Invariants:
        - A callback is never called from within a call to the log.
        - ``stop`` ends all tasks and drops the callbacks, because a new log may get the same directory name.
        - No task starts after ``stop``, even if a read that outlives the log tries to start one.
    """

    __slots__ = ("_running", "_stopped", "_volume", "on_change", "on_damage", "truncation")

    def __init__(self, volume: Volume) -> None:
        self._volume = volume
        self._running: list[Task] = []
        self._stopped = False
        self.truncation: Task | None = None
        """The truncation or repair that is reading the files, if any. Nothing else may append meanwhile."""
        self.on_change: Callable[[], None] = _ignore
        self.on_damage: Callable[[], None] = _ignore

    def subscribe(self, on_change: Callable[[], None], on_damage: Callable[[], None] = _ignore) -> None:
        """Replace the callbacks.

        Args:
            on_change: Called when the written or the durable offset has advanced, or a truncation has ended.
            on_damage: Called when the log has new damage at a lower offset than all known damage.
        """
        self.on_change, self.on_damage = on_change, on_damage

    def run(self, steps: Steps) -> Task:
        """Start an ``essential`` task that is stopped when the log is deleted."""
        return self._start(essential(steps))

    def _start(self, steps: Steps) -> Task:
        if self._stopped:
            refused = Task(self._volume, steps)
            refused.stop()
            return refused
        started = self._volume.run(steps)  # this may start other tasks
        self._running = [task for task in (*self._running, started) if not task.done]
        return started

    def run_as_step(self, steps: Generator[Step, Any, Result]) -> Step:
        """Return a step that runs ``steps`` and passes on their result.

        The result is None if ``steps`` fail, or if the log is deleted before they finish.
        """

        def report_result(resume: Callable[[Any], None]) -> Steps:
            result: Result | None = None
            try:
                result = yield from steps
            finally:
                resume(result)

        def begin(resume: Callable[[Any], None]) -> None:
            if self._stopped:
                resume(None)
            else:
                self._start(report_result(resume))

        return begin

    def begin_truncation(self, steps: Steps) -> None:
        """Run a truncation or repair. ``steps`` must wait at least once, and then call ``end_truncation``."""
        self.truncation = self.run(steps)

    def end_truncation(self) -> None:
        """Record that the truncation has read all that it needs, so that it can no longer be cancelled."""
        self.truncation = None

    def cancel_truncation(self) -> None:
        """Cancel a truncation that is still reading. It has not changed anything yet."""
        if self.truncation is not None:
            self.truncation.stop()
            self.truncation = None

    def stop(self) -> None:
        """Drop the callbacks, and stop all tasks."""
        self._stopped = True
        self.subscribe(_ignore)
        for task in self._running:
            task.stop()
