"""The scripts that a sentinel runs for its masters: notification-script and client-reconfig-script.

A script is run one time for each event, the oldest first, at most RUNNING_MOST at once. One that ends with status 1 or by a signal is run again later, up to TRIES_MOST times, each pause twice
as long as the one before; any other failure is final. One that runs too long is killed, which counts as a signal. The figures are the original's. Who starts processes is ``ScriptRunner``.
"""

import logging
from collections.abc import Callable, Sequence
from typing import Any, Protocol

from quorate.common.environment import MILLISECOND, Environment, Timer
from quorate.sentinel.config.debug_parameters import DebugParameters

RUNNING_MAX = 16
QUEUED_MAX = 256
"""When more are waiting, the oldest is forgotten."""
TRIES_MAX = 10
_RETRY_STATUS = 1
"""The exit status that asks for another try."""


class ScriptRunner(Protocol):
    """Starts and ends processes."""

    def start(self, command: Sequence[str], started: Callable[[int], None], ended: Callable[[int, int], None]) -> None:
        """``started(process id)``, then ``ended(signal or 0, exit status)``; where the process cannot be started ``ended(0, 2)`` alone. Never at once."""

    def kill(self, process_id: int) -> None: ...


class ScriptJob:
    """One run of a script that is due, waits for its next try, or runs."""

    __slots__ = ("command", "due_at", "kill_timer", "process_id", "running", "started_at", "tries")

    def __init__(self, command: tuple[str, ...], now: int) -> None:
        self.command = command
        self.due_at = now
        """Nanoseconds, as ``started_at``."""
        self.started_at = 0
        self.running = False
        self.process_id = 0
        self.tries = 0
        self.kill_timer: Timer | None = None


class ScriptQueue:
    """The queue. ``publish`` takes its events, as the monitor's."""

    def __init__(
        self,
        env: Environment,
        runner: ScriptRunner,
        publish: Callable[[str, str, int], None],
        parameters: DebugParameters,
    ) -> None:
        """``parameters``: the monitor's, with the time limit and the first pause."""
        self._env = env
        self._runner = runner
        self._publish = publish
        self._parameters = parameters
        self.jobs: list[ScriptJob] = []
        """Those that run or wait, the oldest first."""
        self._timer: Timer | None = None
        self._stopped = False
        self.running = 0

    def __len__(self) -> int:
        """Running ones included, as sentinel_scripts_queue_length of INFO has it."""
        return len(self.jobs)

    def schedule(self, path: str, arguments: Sequence[str]) -> None:
        """Run the script at ``path`` as soon as may be."""
        self.jobs.append(ScriptJob((path, *arguments), self._env.now()))
        if len(self.jobs) > QUEUED_MAX:
            self.jobs.remove(next(job for job in self.jobs if not job.running))
        self._run_due()

    def pending(self) -> list[dict[str, Any]]:
        """What SENTINEL PENDING-SCRIPTS shows, the maps in its order."""
        now = self._env.now()
        found: list[dict[str, Any]] = []
        for job in self.jobs:
            state, name, time = (
                ("running", "run-time", now - job.started_at)
                if job.running
                else ("scheduled", "run-delay", max(job.due_at - now, 0))
            )
            found.append(
                {
                    "argv": list(job.command),
                    "flags": state,
                    "pid": job.process_id,
                    name: time // MILLISECOND,
                    "retry-num": job.tries,
                }
            )
        return found

    def stop(self) -> None:
        """Start no more. Those that run are left alone, as the original leaves them."""
        self._stopped = True
        for timer in (self._timer, *(job.kill_timer for job in self.jobs)):
            if timer is not None:
                timer.cancel()

    def _run_due(self) -> None:
        """Start what is due, and come back when the next one is."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._stopped:
            return
        now = self._env.now()
        waiting = [job for job in self.jobs if not job.running]
        for job in waiting:
            if self.running >= RUNNING_MAX:
                return
            if job.due_at <= now:
                self._start(job, now)
        later = [job.due_at for job in waiting if not job.running]
        if later:
            self._timer = self._env.call_at(min(later), self._run_due)

    def _start(self, job: ScriptJob, now: int) -> None:
        job.running = True
        job.started_at = now
        job.tries += 1
        self.running += 1
        self._runner.start(
            job.command, lambda process_id: self._started(job, process_id), lambda *how: self._ended(job, *how)
        )

    def _started(self, job: ScriptJob, process_id: int) -> None:
        job.process_id = process_id
        self._publish("+script-child", str(process_id), logging.DEBUG)
        if not self._stopped:
            job.kill_timer = self._env.call_at(
                job.started_at + self._parameters.script_max_runtime * MILLISECOND, lambda: self._kill(job)
            )

    def _kill(self, job: ScriptJob) -> None:
        self._publish("-script-timeout", f"{job.command[0]} {job.process_id}", logging.WARNING)
        self._runner.kill(job.process_id)

    def _ended(self, job: ScriptJob, signal: int, status: int) -> None:
        self._publish("-script-child", f"{job.process_id} {status} {signal}", logging.DEBUG)
        if job.kill_timer is not None:
            job.kill_timer.cancel()
            job.kill_timer = None
        self.running -= 1
        job.running = False
        job.process_id = 0
        if (signal or status == _RETRY_STATUS) and job.tries < TRIES_MAX:
            job.due_at = self._env.now() + (self._parameters.script_retry_delay << (job.tries - 1)) * MILLISECOND
        else:
            self.jobs.remove(job)
            if signal or status:
                self._publish("-script-error", f"{job.command[0]} {signal} {status}", logging.WARNING)
        self._run_due()
