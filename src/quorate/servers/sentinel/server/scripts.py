"""The queue of notification-script and client-reconfig-script runs (``sentinelRunPendingScripts`` in Redis).

Each event runs its script once. Scripts start in order, at most ``RUNNING_MAX`` at a time. A script that exits with
status 1 or on a signal is retried up to ``TRIES_MAX`` runs in all, and the delay doubles each time. Any other failure
is final. A script that runs too long is killed, which counts as a signal. The limits are those of Redis Sentinel.
"""

import logging
from collections.abc import Callable, Sequence
from typing import Any, Protocol

from quorate.common.environment import Environment, Timer
from quorate.common.time_units import MILLISECOND
from quorate.servers.sentinel.config.debug_parameters import DebugParameters

RUNNING_MAX = 16
QUEUED_MAX = 256
"""The length limit of the queue. Beyond it, the oldest waiting script is dropped."""
TRIES_MAX = 10
_RETRY_STATUS = 1
"""The exit status that requests a retry."""


class ScriptRunner(Protocol):
    """The interface that starts and kills processes."""

    def start(self, command: Sequence[str], started: Callable[[int], None], ended: Callable[[int, int], None]) -> None:
        """Start a process. The callbacks are never called synchronously.

        Args:
            command: The script and its arguments.
            started: Receives the process id. It is not called if the process cannot be started.
            ended: Receives the signal (or 0) and the exit status. A failure to start is reported as ``(0, 2)``.
        """

    def kill(self, process_id: int) -> None: ...


class ScriptJob:
    """One script invocation that is due, running or waiting for a retry."""

    def __init__(self, command: tuple[str, ...], now: int) -> None:
        self.command = command
        self.due_at = now
        """The earliest start time. It is in nanoseconds, like ``started_at``."""
        self.started_at = 0
        self.running = False
        self.process_id = 0
        self.tries = 0
        self.kill_timer: Timer | None = None


class ScriptQueue:
    """Runs scripts with a concurrency limit, a time limit and retries."""

    def __init__(
        self,
        env: Environment,
        runner: ScriptRunner,
        publish: Callable[[str, str, int], None],
        parameters: DebugParameters,
    ) -> None:
        """Create the queue. ``publish`` receives its events, and ``parameters`` has the time limit and retry delay."""
        self._env = env
        self._runner = runner
        self._publish = publish
        self._parameters = parameters
        self.jobs: list[ScriptJob] = []
        """The running and waiting jobs, oldest first."""
        self._timer: Timer | None = None
        self._stopped = False
        self.running = 0

    def __len__(self) -> int:
        """Return the number of jobs including running ones, as INFO's sentinel_scripts_queue_length does."""
        return len(self.jobs)

    def schedule(self, path: str, arguments: Sequence[str]) -> None:
        """Run the script at ``path`` as soon as possible."""
        self.jobs.append(ScriptJob((path, *arguments), self._env.now()))
        if len(self.jobs) > QUEUED_MAX:
            self.jobs.remove(next(job for job in self.jobs if not job.running))
        self._run_due()

    def pending(self) -> list[dict[str, Any]]:
        """Return the maps of SENTINEL PENDING-SCRIPTS, with the fields in Redis Sentinel's order."""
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
        """Start no more scripts. Running scripts continue, as in Redis Sentinel."""
        self._stopped = True
        for timer in (self._timer, *(job.kill_timer for job in self.jobs)):
            if timer is not None:
                timer.cancel()

    def _run_due(self) -> None:
        """Start the jobs that are due, and set the timer for the next one."""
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
