"""One running instance of the application: starts and stops the copies of its apps, and waits for them.

No background task supervises the processes. Instead, every wait calls ``tick`` in a loop, which advances the idle clock
and restarts dead processes. An error is therefore always raised in the run that caused it.
"""

import asyncio
from collections.abc import Callable, Collection, Sequence
from contextlib import closing, suppress
from functools import partial
from itertools import pairwise
from typing import Final

from quorate.explore.application.apps import ApplicationError, with_output
from quorate.explore.application.idle import LONG_TICK, SHORT_TICKS, TICK
from quorate.explore.application.interface import Application, Copy
from quorate.explore.common import waits
from quorate.explore.common.language import tr
from quorate.explore.scenario import App, Scenario

_DEATHS_MAX: Final = 5


class SecondCopyError(ApplicationError):
    """The second copy of an app does not work beside the first."""

    def __init__(self, app: str, problem: str) -> None:
        super().__init__(
            f"the second copy of apps.{app} {problem}\n"
            "Races need two copies, as in production. Put the files that the copies cannot share, such as a PID file, "
            "into $SCRATCH, listen only on $PORT, and give both the same secrets under [env]. "
            f'If production runs only one copy, set one_copy = ["{app}"]'
        )


class OtherPortError(ApplicationError):
    """A web app has become idle, and listens only on other ports than the expected one."""

    def __init__(self, app: App, ports: Sequence[int]) -> None:
        super().__init__(
            f"apps.{app.name} listens on port {', '.join(map(str, ports))}, expected {app.port or '$PORT'}. "
            f'If that is its HTTP port, write {app.name} = {{ command = "…", port = {ports[0]} }}'
        )
        self.ports = ports


class Deployment:
    """Controls an application. All waits are measured in idle time, and raise ApplicationError if they time out."""

    def __init__(self, scenario: Scenario, application: Application) -> None:
        self.scenario = scenario
        self.application = application
        self.servers = application.servers
        self.traffic = application.traffic
        self.clock = application.traffic.clock
        self.first_copies = application.first_copies
        self.second_copies = application.second_copies
        self.timer_wait = max(waits.START_QUIET, 2 * scenario.quiet) if scenario.quiet else waits.TIMER_WAIT
        """The silence after which no timer of the application is expected to fire any more."""
        self.tolerates_deaths = False
        """Whether a process that exits is restarted. During the first start, an exit is an error."""
        self.checks_bypasses = True
        self.needs_new_processes = False
        """Whether the apps must restart before the next run, because their processes may be in a bad state."""
        self.moves_running_clocks = False
        """Whether ``Application.clocks`` reach every app. This is known once the apps have started."""
        self.has_been_ahead = False
        """Whether the present processes have seen a later clock."""

    # ---- Processes

    @property
    def running(self) -> list[Copy]:
        return [copy for copy in [*self.first_copies.values(), *self.second_copies.values()] if copy.is_running]

    @property
    def has_sessions(self) -> bool:
        return any(copy.tap.sessions for copy in self.running)

    async def start(self, *copies: Copy) -> None:
        """Start new processes, without waiting until they are ready."""
        await self.stop(*(copy for copy in copies if copy.is_frozen))
        for copy in copies:
            await self.servers.skip_earlier_runs(copy.tap.sessions)
        for copy in copies:
            copy.tap.sent.clear()
            copy.tap.is_stopped, copy.is_terminating, copy.is_starting = False, False, True
            await copy.process.start(copy.clock_variables)
        self.traffic.touch()

    def expect_polls(self, *copies: Copy) -> None:
        """Treat running copies as starting, until they have looked for work again."""
        for copy in copies:
            copy.tap.sent.clear()
            copy.is_starting = True
        self.traffic.touch()

    async def start_second_copies(self, apps: Sequence[str], may_thaw: Collection[str] = ()) -> None:
        """Start the apps' second copies if necessary, and wait until they are ready. Raises SecondCopyError.

        A frozen copy gets a new process, unless its app is in ``may_thaw``.
        """
        copies = [self.second_copies[app] for app in apps if not self.second_copies[app].is_running]
        for copy in copies:
            first = self.first_copies[copy.tap.app]
            copy.clock_variables, copy.tap.is_consumer = first.clock_variables, first.tap.is_consumer
            self.traffic.note(copy.tap.name, tr("starts"))
            if copy.is_frozen and copy.tap.app in may_thaw:
                self.expect_polls(copy)
                self.thaw(copy)
            else:
                await self.start(copy)
        await self.wait_until(lambda: not self.is_starting or self.silence > waits.RESPONSE_WAIT)
        for copy in copies:
            if not copy.is_running:
                raise SecondCopyError(copy.tap.app, copy.last_exit)
            if copy.is_starting:
                raise SecondCopyError(copy.tap.app, with_output("did not listen on $PORT", copy.process.output()))

    async def stop(self, *copies: Copy) -> None:
        """Kill processes, and end their sessions and group memberships, as their timeouts would."""
        for copy in copies:
            copy.tap.is_stopped, copy.tap.may_hold_lock, copy.is_frozen = True, False, False
            copy.process.kill()
        for copy in copies:
            await copy.process.stop()
            await self.servers.expire(copy.tap.sessions)

    async def freeze(self, *copies: Copy) -> None:
        """Suspend running copies between their requests, so that they need not start again.

        A copy is stopped instead if it has a session, a named lock, a long poll or a subscription. Its servers would
        keep the session or the lock, hand it a job, or save up notifications for it.
        """
        for copy in [copy for copy in copies if copy.is_running]:
            has_server_state = copy.tap.is_subscriber or copy.tap.long_polls or copy.tap.sessions
            if not has_server_state and not copy.is_starting:
                self.clock.leave_out_work()  # Take a new sample. A copy that is frozen while it connects times out.
                await self.wait_at_most(waits.START_QUIET, partial(self._is_asleep, copy))
                if copy.is_running and self._is_asleep(copy) and not copy.tap.may_hold_lock:
                    copy.process.freeze()
                    copy.is_frozen = True
                    continue
            await self.stop(copy)

    def _is_asleep(self, copy: Copy) -> bool:
        awaits_response = any(call.tap is copy.tap for call in self.traffic.pending)
        return self._was_idle and self.clock.now - copy.tap.sent_at >= waits.SETTLE and not awaits_response

    def thaw(self, *copies: Copy) -> None:
        for copy in copies:
            copy.is_frozen = False
            copy.process.thaw()
        self.traffic.touch()

    def go_ahead(self) -> None:
        """Prepare for a later clock."""
        if not self.has_been_ahead:
            self.application.save_scratch()
        self.has_been_ahead = True

    async def forget_later_clock(self) -> None:
        """Remove the later times that restoring the seed does not reach. No app may be running."""
        if self.has_been_ahead:
            self.application.restore_scratch()
            await self.servers.clear_decision_logs()
        self.has_been_ahead = False

    async def wait_for_discovery(self) -> None:
        """Wait until the running apps have fetched each other's addresses from Eureka."""
        names = [copy.tap.name for copy in self.running]
        if self.servers.is_unknown_to(names, self.clock.now):
            await self.wait_at_most(waits.SLOW_TIMER, lambda: not self.servers.is_unknown_to(names, self.clock.now))
            await self.wait_at_most(waits.QUIET_MIN)

    async def expire_sessions(self, copy: Copy) -> None:
        await self.servers.expire(copy.tap.sessions)
        await self.servers.skip_earlier_runs(copy.tap.sessions)

    async def _restart_if_dead(self, copy: Copy) -> None:
        status = copy.process.exit_status()
        if status is None:
            return
        name, output = copy.tap.name, copy.process.output()
        copy.last_exit = with_output(f"exited with status {status}", output)
        await self.stop(copy)
        if copy.is_terminating or copy in self.second_copies.values():
            self.traffic.note(name, tr("exits with status {status}", status=status))
            return
        self.traffic.run.deaths[name] += 1
        if not self.tolerates_deaths or self.traffic.run.deaths[name] > _DEATHS_MAX:
            when = "again and again" if self.tolerates_deaths else "at its start"
            problem = f"apps.{name} exited with status {status} {when}, but must keep running"
            raise ApplicationError(with_output(problem, output))
        self.traffic.note(name, tr("exits with status {status}, and is restarted", status=status))
        await self.start(copy)

    def _has_started(self, copy: Copy) -> bool:
        """Return whether a process is ready for work: it listens, has its partitions, and polls as it did before."""
        app, tap = copy.process.app, copy.tap
        if app.is_web_app and not copy.process.is_listening():
            is_first_start = not self.tolerates_deaths
            if is_first_start and self.silence > waits.RESPONSE_WAIT and (ports := copy.process.listening_ports()):
                raise OtherPortError(app, sorted(ports))
            return False
        if self.silence > waits.TIMER_WAIT:
            return True
        if tap.is_consumer:
            return any(point.operation in point.traits.record_fetches for point in tap.sent)
        polls = {} if self.traffic.is_learning else self.traffic.polls(app.name)
        if polls:
            # A copy on standby sends only some of the app's polls. For example, it may poll only the leader's lease.
            has_polled = any(point.resources and self.traffic.is_polled(point) for point in tap.sent)
            is_standby = has_polled and self.silence > waits.START_QUIET
            return is_standby or max(polls, key=lambda point: len(polls[point])) in tap.sent
        return app.is_web_app or bool(tap.sent)

    async def execute(self, key: str, text: str) -> str | None:
        """Run a command such as ``schema``, bypassing the proxies. Return a description of its failure, or None."""
        if not text:
            return None
        with closing(self.application.execute(text, on_machine=key == "--reset")) as command:
            await self.wait_until(lambda: command.status is not None, f"{key} did not end")
        return with_output(f"{key} exited with status {command.status}", command.output) if command.status else None

    async def require(self, key: str, text: str) -> None:
        """Run a command as ``execute`` does. Raises ApplicationError if it fails."""
        failure = await self.execute(key, text)
        if failure:
            raise ApplicationError(self.with_outputs(failure))

    def with_outputs(self, message: str) -> str:
        """Append the output of the apps, which usually has the reason for a failure."""
        for name, copy in self.first_copies.items():
            if copy.process.output():
                message += "\n" + with_output(f"apps.{name} was running", copy.process.output())
        return message

    def poll_interval(self, app: str) -> float:
        """Return the longest sleep between the polls of an idle app, or 0 if a server wakes it."""
        copy = self.first_copies.get(app)
        times = []
        for point, seen in self.traffic.polls(app).items():
            if copy and point.traits.sleeps_between_polls and point not in copy.tap.long_polls:
                times += seen
        return max((later - earlier for earlier, later in pairwise(sorted(times))), default=0.0)

    # ---- Waiting

    @property
    def silence(self) -> float:
        """The idle seconds for which the application has done nothing but poll."""
        return self.clock.now - self.traffic.active_at

    @property
    def is_starting(self) -> bool:
        return any(copy.is_starting for copy in self.running)

    def silence_after(self, sleep: float) -> float:
        """Return the seconds of silence after which work that may sleep for this long counts as finished."""
        return self.scenario.quiet or waits.QUIET_MIN + waits.SLEEP_MARGIN * sleep

    @property
    def can_skip_silence(self) -> bool:
        """Whether moving the clocks fires every timer that matters. An outside server's clock cannot be moved."""
        clocks = self.application.clocks
        if clocks is None or clocks.has_hidden_timer or not self.moves_running_clocks:
            return False
        return self.application.is_self_contained

    @property
    def _was_idle(self) -> bool:
        return self.clock.was_idle and not self.application.relays_login

    @property
    def _has_settled(self) -> bool:
        """Whether the latest sample found nothing that computes or waits for a server, except the paused request."""
        run = self.traffic.run
        if run.hit and run.hit.connection and run.hit.connection.is_about_to_close:
            return False  # The app has not seen the fault yet.
        return self._was_idle and all(call is run.hit and run.pauses for call in self.traffic.pending)

    async def fire_timers(self, apps: Collection[str], seconds: float) -> None:
        """Advance both clocks of some running apps, and wait until they have done what is due."""
        assert self.application.clocks is not None
        self.application.clocks.shift(apps, seconds, fires_timers=True)
        await self._let_timers_run()
        await self.wait_at_most(waits.QUIET_MIN, lambda: self._has_settled)

    async def tick(self) -> None:
        """Let a little time pass. If nothing can happen before the next timer, move the clocks there."""
        clocks, is_silent = self.application.clocks, self._has_settled and self.silence >= waits.SETTLE
        may_skip = is_silent and self.can_skip_silence and not self.application.waits_for_outsider
        # An app may just have started a child process that waits on the real clock.
        if clocks and may_skip and all(map(self.application.has_live_clock, self.running)):
            waits_for_server = self.has_sessions or any(copy.tap.long_polls for copy in self.running)
            limit = min(self.silence, waits.SERVER_SKIP_MAX if waits_for_server else waits.SKIP_MAX)
            self.clock.add_skipped(clocks.skip(limit, fires_servers_timers=waits_for_server))
            await self._let_timers_run()
            return
        # The response to a recorded request sets ``changed``, so a long interval is enough unless a request is paused.
        awaits_response = self.application.signals_response and not self.traffic.run.pauses
        await self._sample(LONG_TICK if awaits_response or self.is_starting or self.silence > waits.BACKOFF else TICK)

    async def _let_timers_run(self) -> None:
        for interval in SHORT_TICKS:
            await self._sample(interval)
            if self._has_settled:
                break

    async def _sample(self, interval: float) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(interval):
                await self.traffic.changed.wait()
            self.traffic.changed.clear()
            self.clock.leave_out_work()
            return
        for copy in self.running:
            await self._restart_if_dead(copy)
            if copy.is_starting and self._has_started(copy):
                copy.is_starting = False
                self.traffic.touch()
        self.application.sample(interval, checks_bypasses=self.checks_bypasses)
        self.traffic.has_polled = False

    async def wait_until(self, condition: Callable[[], bool], problem: str = "", *, sleep: float = 0.0) -> None:
        """Wait for a condition. Raises ApplicationError after the scenario's timeout, plus an expected ``sleep``."""
        deadline = self.clock.fair_time + self.scenario.timeout + sleep
        while not condition():
            if self.clock.fair_time > deadline:
                reason = problem or self._reason_for_timeout()
                raise ApplicationError(f"after the timeout of {self.scenario.timeout:g} s, {reason}")
            await self.tick()

    async def wait_at_most(self, seconds: float, condition: Callable[[], bool] = lambda: False) -> None:
        """Wait for a condition, but for no more than ``seconds`` of idle time."""
        limit = self.clock.now + seconds
        await self.wait_until(lambda: condition() or self.clock.now >= limit, sleep=seconds)

    def is_idle(self, silence: float) -> bool:
        """Return whether all processes have started, and have done nothing but poll for the given idle time."""
        if self.silence < silence or self.is_starting:
            return False
        # During a pause, a pending request may be waiting for the paused request's locks. That is correct behaviour, so
        # do not wait the full ``RESPONSE_WAIT`` before counting the application as idle.
        wait = silence if self.traffic.run.pauses else waits.RESPONSE_WAIT
        return all(self.clock.now - arrival >= wait for arrival in self.traffic.pending.values())

    async def wait_until_idle(self, silence: float) -> None:
        await self.wait_until(lambda: self.is_idle(silence), sleep=silence)

    def _reason_for_timeout(self) -> str:
        for copy in self.running:
            process = copy.process
            if process.app.is_web_app and not process.is_listening():
                return with_output(f"apps.{process.app.name} did not listen on 127.0.0.1:$PORT", process.output())
        latest = "; ".join(
            f"{event.sender}: {event.text} {event.error}".strip() for event in self.traffic.run.events[-3:]
        )
        return f"the application was still computing or writing (last seen: {latest or 'no request'})"
