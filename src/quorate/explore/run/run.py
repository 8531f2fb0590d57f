"""One run on a deployment: starts actions, restarts the apps, and waits until the resulting work has finished."""

import math
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import ExitStack, closing
from dataclasses import replace
from typing import Final

from quorate.explore.application.apps import ApplicationError, with_output
from quorate.explore.application.deployment import Deployment
from quorate.explore.application.events import ANY_APP, Operation, Role
from quorate.explore.application.idle import now
from quorate.explore.application.interface import Copy
from quorate.explore.application.reverse_proxy import decisive_response
from quorate.explore.application.web_client import WebRequest
from quorate.explore.application.workload import Later, Point, effects_of
from quorate.explore.common import waits
from quorate.explore.common.data import ActionResult, DataEntry
from quorate.explore.common.footprints import union
from quorate.explore.common.language import tr
from quorate.explore.explain.causes import Assumption
from quorate.explore.judge.noise import stored_times
from quorate.explore.run.case import Case
from quorate.faults.protocols.http import SAFE_METHODS

_SILENCES_MAX: Final = 3


class ImitationError(Exception):
    """A crash could not be imitated, so the run must be repeated with a real one."""


class Caller:
    """A running action. Close it after use."""

    def __init__(self, deployment: Deployment, case: Case, name: str, entrance: int) -> None:
        self.name = name
        self.first_step = len(deployment.traffic.run.steps)
        self.ended_at = math.inf
        self._deployment = deployment
        self._entrance = entrance
        self._is_recorded = isinstance(case.actions[name], WebRequest)
        self._usual_effects = set(case.effects(name))
        self._result: ActionResult | None = None
        self._label = deployment.traffic.action_started(name, entrance)
        ports = case.snapshot.ports if case.snapshot else {}
        self._client = deployment.application.act(case.actions[name], entrance, ports)

    @property
    def result(self) -> ActionResult:
        assert self._result is not None
        return self._result

    @property
    def failure(self) -> str | None:
        """A description of the action's failure, or None. It includes the output only after ``close``."""
        if self._is_recorded:
            return None if self.result.succeeded else f"{self.name} got status {self.result.status}"
        if not self.result.succeeded:
            return with_output(f"actions.{self.name} exited with status {self._client.status}", self._client.output)
        return f"actions.{self.name} got status {self.result.status}" if self.result.status >= 500 else None

    def has_ended(self) -> bool:
        """Return whether the action has ended or is stuck, and record that the first time."""
        status = self._client.status
        if self._result is None and (status is not None or self._deployment.is_idle(waits.CALLER_TIMEOUT)):
            response = decisive_response(self.name, self._client.exchanges)
            effects = self._deployment.traffic.effects_of(self._label)
            has_written = bool(effects) and effects >= self._usual_effects
            writes = [exchange for exchange in self._client.exchanges if exchange.method not in SAFE_METHODS]
            deletion = writes[0].target if [write.method for write in writes] == ["DELETE"] else b""
            self._result = ActionResult(
                self.name, status == 0, response, has_written, is_safe=not writes, deletion=deletion
            )
            self.ended_at = self._deployment.clock.elapsed
            self._deployment.traffic.action_ended(self._result, self._entrance, timed_out=status is None)
        return self._result is not None

    @property
    def request_count(self) -> int:
        return len(self._client.exchanges)

    def disconnect(self) -> None:
        self._client.disconnect()

    def close(self) -> None:
        self._client.close()


class Run:
    """A run of a case, whose seed must already be restored. It lasts until the deployment's next run begins."""

    def __init__(self, deployment: Deployment, case: Case) -> None:
        self.deployment = deployment
        self.traffic = deployment.traffic
        self.trace = deployment.traffic.begin_run()
        self.trace.heartbeats = frozenset().union(*(habit.heartbeats for habit in case.habits.values()))
        self.callers: list[Caller] = []
        """The actions that ``call`` has started."""
        self.began_at = deployment.clock.elapsed
        self.may_imitate = False
        """Whether a crash may be imitated by restoring data, and the start of a second copy by thawing it."""
        self.has_imitated_crash = self.has_killed = False
        self.seed: Sequence[DataEntry] = ()
        """The data before the run of an experiment."""
        self.assumption: Assumption | None = None
        """The assumption that the experiment has broken. Some kinds learn that only from the run."""
        self.profile = case.profile
        self.restarts = case.profile.restarts
        self.case = case
        self._has_passed_time = False
        self._open_callers = ExitStack()

    # ---- Actions

    def call(self, action: str, entrance: int = 0) -> Caller:
        """Start an action, which ``close`` kills if it is still running."""
        caller = self._open_callers.enter_context(closing(Caller(self.deployment, self.case, action, entrance)))
        self.callers.append(caller)
        return caller

    def have_callers_ended(self) -> bool:
        # Do not stop at the first running caller, because ``has_ended`` also records the time of the end.
        running = [caller for caller in self.callers if not caller.has_ended()]
        return not running

    def close(self) -> None:
        self._open_callers.close()

    async def act(self, action: str, entrance: int = 0, silence: float = 0.0) -> Caller:
        """Run an action, and wait until its background work has finished too."""
        self.traffic.begin_task()
        with closing(Caller(self.deployment, self.case, action, entrance)) as caller:
            await self.deployment.wait_until(caller.has_ended)
        if action in self.case.habits and self.case.habits[action].is_synchronous:
            await self.deployment.wait_until_idle(waits.SETTLE)
            if not self._may_go_on():
                return caller
        if silence > self.settle_time:
            await self.linger(silence)
        else:
            await self.deployment.wait_until_idle(silence or self.settle_time)
        return caller

    # ---- Waiting

    @property
    def quiet(self) -> float:
        """The seconds of silence after which background work counts as finished."""
        return self.deployment.silence_after(self.case.usual_sleep)

    @property
    def longest_sleep(self) -> float:
        """A more cautious version of ``quiet``."""
        return self.deployment.silence_after(self.case.longest_sleep)

    @property
    def is_synchronous(self) -> bool:
        """Whether the work of this run ends with its last response."""
        return self.case.is_synchronous and not self._may_go_on()

    def _may_go_on(self) -> bool:
        """Return whether this run has left the ways in which synchronous actions were seen to start no further work."""
        steps = self.trace.steps
        usual = {point for habit in self.case.habits.values() if habit.is_synchronous for point in habit.effects}
        may_wake_worker = bool(self.profile.background_apps) and not effects_of(steps).keys() <= usual
        return self._has_passed_time or may_wake_worker or not all(step.in_request for step in steps)

    @property
    def settle_time(self) -> float:
        """The silence after which the work of this run counts as finished."""
        return waits.SETTLE if self.is_synchronous else self.quiet

    async def wait_for_unknown_work(self) -> None:
        """Wait for the background work of a request that runs for the first time, while its client is waiting."""
        deployment, profile, steps = self.deployment, self.profile, self.trace.steps

        def has_begun() -> bool:
            return any(step.is_effect and not step.in_request for step in steps)

        await deployment.wait_until_idle(waits.QUIET_MIN if profile.background_apps else waits.SETTLE)
        if any(step.is_effect and step.footprint.conflicts_with(profile.polled) for step in steps):
            polling = max(map(deployment.poll_interval, profile.background_apps), default=0.0)
            await deployment.wait_at_most(waits.SLEEP_MARGIN * polling, has_begun)
        if has_begun() or any(not step.in_request and not step.is_poll for step in steps[-1:]):
            await deployment.wait_until_idle(
                self.deployment.scenario.quiet or (waits.START_QUIET if profile.background_apps else waits.QUIET_MIN)
            )

    async def linger(self, silence: float) -> None:
        """Wait for a long silence, but give up after a few times its length.

        The limit is needed because a rare heartbeat, which the search has not learned, can interrupt every silence.
        """
        await self.deployment.wait_at_most(_SILENCES_MAX * silence, lambda: self.deployment.is_idle(silence))
        await self.deployment.wait_until_idle(self.settle_time)

    async def wait_for_usual_effects(self, action: str) -> None:
        """Wait longer if an action has done less than usual, because an app may sleep longer than it did at first."""
        habit = self.case.habits.get(action)
        if habit and not habit.is_synchronous and not self.has_had(habit.effects):
            await self.deployment.wait_at_most(self.deployment.timer_wait, lambda: self.has_had(habit.effects))
            await self.deployment.wait_until_idle(self.quiet)

    def has_had(self, effects: Counter[Point]) -> bool:
        return effects_of(self.trace.steps) >= effects

    async def wait_until_blocked(self, caller: Caller) -> None:
        """Wait until an action and its background work have ended, or are blocked by a paused request."""
        steps, usual_effects = self.trace.steps, self.case.effects(caller.name)

        def is_blocked() -> bool:
            if caller.has_ended():
                has_finished = effects_of(steps[caller.first_step :]) >= usual_effects
                waited = self.deployment.clock.elapsed - caller.ended_at
                is_overdue = waited > self.longest_sleep + waits.PAUSE_MAX
                return is_overdue or self.deployment.is_idle(waits.SETTLE if has_finished else self.settle_time)
            waits_for_lock = any(call.in_request for call in self.traffic.pending.keys() - {self.trace.hit})
            return self.deployment.is_idle(waits.QUIET_MIN if waits_for_lock else self.quiet)

        await self.deployment.wait_until(is_blocked)

    async def let_consumers_commit(self) -> None:
        """Wait until the Kafka consumers have committed their offsets.

        An earlier restart would deliver a dropped record again, which would hide the bug.
        """
        await self.wait_for_offsets(self.deployment.running, since=self.traffic.active_at)

    async def wait_for_offsets(self, copies: Iterable[Copy], since: float) -> None:
        """Wait until each Kafka consumer has committed offsets, or until its auto-commit interval has passed."""
        consumers = [copy.tap for copy in copies if copy.tap.is_consumer]
        remaining = since + waits.TIMER_WAIT - self.deployment.clock.now
        await self.deployment.wait_at_most(remaining, lambda: all(tap.committed_at >= since for tap in consumers))

    # ---- Pauses and processes

    def senders(self) -> list[Copy]:
        """Return the copy that sent the request into which the fault was injected.

        If the request went to a stored URL, such as a webhook, the sender is unknown, so return all first copies.
        """
        hit = self.trace.hit
        if hit and hit.point.app == ANY_APP:
            return list(self.deployment.first_copies.values())
        return [copy for copy in self.deployment.running if hit and copy.tap is hit.tap]

    def needs_startup(self, app: str) -> bool:
        """Return whether a new process might do something with this run's data that a running one does not."""
        if app not in self.profile.recovering_apps:
            return False
        startup, written = self.restarts.only_at_startup.get(app), union(self.trace.written)
        if startup is None:
            return True
        return startup.conflicts_with(written) if written else bool(startup)

    def thawable(self, apps: Iterable[str]) -> list[str]:
        return [app for app in apps if self.may_imitate and not self.needs_startup(app)]

    def resume(self) -> None:
        """Let the paused request continue."""
        events = self.trace.events
        events += [replace(event, fault="resumed") for event in events if event.fault][-1:]
        self.traffic.release()

    def blame(self, operation: Operation, role: Role) -> bool:
        """Make a request the only cause that a finding shows. Return False if it has no event, as an empty poll."""
        events = self.trace.events
        indexes = [index for index, event in enumerate(events) if event.operation is operation]
        for index in indexes[-1:]:
            events[index] = replace(events[index], role=role, is_blamed=True)
        return bool(indexes)

    async def terminate(self, copies: Sequence[Copy]) -> None:
        """Send SIGTERM to processes, and start them again once they have ended."""
        deployment = self.deployment
        for copy in copies:
            copy.is_terminating = True
            copy.process.terminate()
            self.traffic.note(copy.tap.name, tr("gets SIGTERM"))
        await deployment.wait_until_idle(waits.QUIET_MIN)
        self.resume()
        await deployment.wait_at_most(waits.GRACE_PERIOD, lambda: not any(copy.is_running for copy in copies))
        await deployment.stop(*copies)
        await deployment.start(*copies)

    # ---- Time

    async def pass_time(self, later: Later) -> bool:
        """Go on to a later time, and wait for the apps' work. Return whether they have written anything."""
        deployment = self.deployment
        self.traffic.begin_task()
        await self.move_to(later)
        await deployment.wait_until(lambda: not deployment.is_starting)
        if later.speed > 1:
            await self.wait_for_fast_timers()
        else:
            expected = Counter(later.until)
            await deployment.wait_at_most(later.wait, lambda: bool(expected) and self.has_had(expected))
            await self.linger(max(self.longest_sleep, waits.START_QUIET))
        self.traffic.unprompted.clear()
        return bool(effects_of(self.trace.steps))

    async def let_claims_expire(self, seconds: int) -> None:
        """Go on to a later time in all apps, because a web app may compare a claim with its own clock."""
        deployment, clocks = self.deployment, self.deployment.application.clocks
        if clocks is None or deployment.has_sessions:
            await self.pass_time(Later(seconds))
            return
        deployment.go_ahead()
        deployment.needs_new_processes = True  # It is not known whether they tolerate a clock that goes back.
        clocks.shift(deployment.first_copies, seconds)
        await deployment.servers.pass_time(seconds)
        self.traffic.note(tr("the apps"), tr("go on {later}", later=Later(seconds)))

    async def wait_for_fast_timers(self, step: float = waits.TIMER_STEP) -> None:
        """Let the timers of the next few minutes fire, and wait for their work. Live clocks move ``step`` at a time."""
        deployment = self.deployment
        if deployment.application.clocks:
            apps = [
                app for app in self.profile.recovering_apps if deployment.first_copies[app].process.allows_fast_clock()
            ]
            deployment.go_ahead()
            for _ in range(round(waits.FAST_CLOCK * waits.TIMER_WAIT / step)):
                await deployment.fire_timers(apps, step)
            await deployment.wait_at_most(waits.START_QUIET)
            return
        # A process with a fast clock is rarely idle, so idle time cannot be used here. First wait in real time for its
        # timers to fire. Then wait for the resulting work, in time that is adjusted for the machine's load.
        clock, end = self.deployment.clock, now() + waits.TIMER_WAIT - waits.START_QUIET
        await self.deployment.wait_until(lambda: now() > end)
        end = clock.fair_time + waits.START_QUIET
        await self.deployment.wait_until(lambda: clock.fair_time > end)

    async def move_to(self, later: Later, second_copies: Sequence[str] = ()) -> None:
        """Go on to a later time, and return once the apps' work may begin. They are restarted if that can matter.

        At a stored time, the ``second_copies`` of these apps are running too, because they would start too late for it.
        """
        self._has_passed_time = True
        self.trace.heartbeats = frozenset()  # One of them may be a scheduled job, which is tested as a timer.
        await (self._approach(later, second_copies) if later.is_punctual else self._jump(later))

    async def _approach(self, later: Later, second_copies: Sequence[str]) -> None:
        """Jump to some minutes before a stored time, and let the clocks run up to it. The task begins there."""
        deployment, clocks, target = self.deployment, self.deployment.application.clocks, self.trace.target
        assert clocks is not None
        self.traffic.begin_task()
        present = clocks.unix_time()
        future = [time for time in stored_times(await deployment.servers.read()) if time > present]
        due_at = min(future, key=lambda time: abs(time - present - later.seconds), default=present + later.seconds)
        await self._jump(Later(max(1, int(due_at - present - waits.FAST_CLOCK * waits.TIMER_WAIT))))
        await deployment.wait_until(lambda: not deployment.is_starting)
        await deployment.start_second_copies(second_copies, self.thawable(second_copies))
        if clocks.unix_time() > due_at:
            raise ApplicationError(f"the apps were not ready in time for the work that is due {later}")
        while due_at - clocks.unix_time() > waits.TIMER_STEP + waits.START_QUIET:
            await deployment.fire_timers(self.profile.recovering_apps, waits.TIMER_STEP)
        await deployment.wait_until(lambda: clocks.unix_time() > due_at - waits.START_QUIET)
        self.traffic.begin_task(target)
        self.traffic.touch()
        await deployment.wait_until(lambda: clocks.unix_time() > due_at or self.trace.hit is not None)
        self.traffic.touch()

    async def _jump(self, later: Later) -> None:
        deployment, apps = self.deployment, self.profile.recovering_apps
        can_keep_running = self.restarts.allow_clock_to_go_back and not deployment.has_sessions
        if not later.moves_clock or not can_keep_running or any(map(self.needs_startup, apps)):
            await self._restart(later)
            return
        await deployment.freeze(*(deployment.second_copies[app] for app in sorted(apps)))
        await deployment.wait_at_most(waits.QUIET_MIN, lambda: not self.traffic.pending)
        await self._shift_clocks(later.seconds)
        text = tr("go on {later}", later=later) if later.seconds else tr("go on for some minutes")
        self.traffic.note(tr("the apps"), text)
        deployment.expect_polls(*(deployment.first_copies[app] for app in self.profile.background_apps))

    async def _restart(self, later: Later) -> None:
        deployment, apps = self.deployment, self.profile.recovering_apps
        has_live_clocks = deployment.application.clocks is not None
        if later.moves_clock:
            deployment.needs_new_processes = True
            deployment.go_ahead()
        if later.moves_clock and not has_live_clocks:
            shift = deployment.servers.clock_shift + later.seconds
            for copy in (deployment.first_copies[app] for app in apps):
                copy.clock_variables = copy.process.clock_variables(shift, later.speed)
        # Advancing the clock ends all sessions. Without live clocks, it also breaks all connections to SQL servers.
        restarts_all = later.seconds and (deployment.has_sessions or not has_live_clocks)
        if not later.moves_clock and self.restarts.allow_clock_to_go_back:
            await deployment.freeze(*(deployment.second_copies[app] for app in sorted(apps)))
        await deployment.stop(*(copy for copy in deployment.running if restarts_all or copy.tap.app in apps))
        await self._shift_clocks(later.seconds)
        text = tr("are restarted {later}", later=later) if later.seconds else tr("are restarted")
        self.traffic.note(tr("the apps"), text)
        await deployment.start(*(copy for copy in deployment.first_copies.values() if not copy.is_running))

    async def _shift_clocks(self, seconds: int) -> None:
        """Advance the servers and the apps that can recover. The others keep their time, so logins stay valid."""
        if not seconds:
            return
        self.deployment.go_ahead()
        if clocks := self.deployment.application.clocks:
            clocks.shift(self.profile.recovering_apps, seconds)
        await self.deployment.servers.pass_time(seconds)
