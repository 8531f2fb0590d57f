"""One run on a deployment: starts actions, restarts the apps, and waits until the resulting work has finished."""

import math
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import ExitStack, closing
from dataclasses import replace
from typing import Final

from quorate.explore import waits
from quorate.explore.application.apps import with_output
from quorate.explore.application.deployment import Deployment
from quorate.explore.application.idle import now
from quorate.explore.application.interface import Copy
from quorate.explore.application.reverse_proxy import decisive_response
from quorate.explore.application.web_client import WebRequest
from quorate.explore.case import Case, Profile
from quorate.explore.data import ActionResult
from quorate.explore.verdict.findings import ANY_APP
from quorate.explore.workload import Later, Point, effects_of

_SILENCES_MAX: Final = 3


class Caller:
    """A running action. Close it after use."""

    def __init__(self, deployment: Deployment, case: Case, name: str, entrance: int) -> None:
        self.name = name
        self.first_step = len(deployment.traffic.run.steps)
        self.ended_at = math.inf
        self._deployment = deployment
        self._entrance = entrance
        self._is_recorded = isinstance(case.actions[name], WebRequest)
        self._result: ActionResult | None = None
        deployment.traffic.action_started(name, entrance)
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
            self._result = ActionResult(self.name, status == 0, response)
            self.ended_at = now()
            self._deployment.traffic.action_ended(self._result, self._entrance, timed_out=status is None)
        return self._result is not None

    def close(self) -> None:
        self._client.close()


class Run:
    """A run of a case, whose seed must already be restored. It lasts until the deployment's next run begins."""

    def __init__(self, deployment: Deployment, case: Case) -> None:
        self.deployment = deployment
        self.traffic = deployment.traffic
        self.trace = deployment.traffic.begin_run()
        self.callers: list[Caller] = []
        """The actions that ``call`` has started."""
        self._case = case
        self._open_callers = ExitStack()

    @property
    def profile(self) -> Profile:
        return self._case.profile

    # ---- Actions

    def call(self, action: str, entrance: int = 0) -> Caller:
        """Start an action, which ``close`` kills if it is still running."""
        caller = self._open_callers.enter_context(closing(Caller(self.deployment, self._case, action, entrance)))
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
        with closing(Caller(self.deployment, self._case, action, entrance)) as caller:
            await self.deployment.wait_until(caller.has_ended)
        if action in self.profile.synchronous_actions:
            await self.deployment.wait_until_idle(waits.SETTLE)
            if all(step.in_request for step in self.trace.steps):
                return caller
        await self.deployment.wait_until_idle(silence or self.settle_time)
        return caller

    # ---- Waiting

    @property
    def settle_time(self) -> float:
        """The silence after which the work of this run counts as finished."""
        has_worked_late = self._case.is_recorded and not all(step.in_request for step in self.trace.steps)
        return waits.SETTLE if self.profile.is_synchronous and not has_worked_late else self.profile.quiet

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
        expected = self.profile.effects.get(action)
        is_synchronous = self.profile.is_synchronous or action in self.profile.synchronous_actions
        if not is_synchronous and not self._has_had(expected):
            await self.deployment.wait_at_most(self.deployment.timer_wait, lambda: self._has_had(expected))
            await self.deployment.wait_until_idle(self.profile.quiet)

    def _has_had(self, effects: Counter[Point] | None) -> bool:
        return effects_of(self.trace.steps) >= (effects or Counter())

    async def wait_until_blocked(self, caller: Caller) -> None:
        """Wait until an action and its background work have ended, or are blocked by a paused request."""
        steps, usual_effects = self.trace.steps, self.profile.effects[caller.name]

        def is_blocked() -> bool:
            if caller.has_ended():
                has_finished = effects_of(steps[caller.first_step :]) >= usual_effects
                is_overdue = now() > caller.ended_at + self.profile.longest_sleep + waits.PAUSE_MAX
                return is_overdue or self.deployment.is_idle(waits.SETTLE if has_finished else self.settle_time)
            waits_for_lock = any(call.in_request for call in self.traffic.pending.keys() - {self.trace.hit})
            return self.deployment.is_idle(waits.QUIET_MIN if waits_for_lock else self.profile.quiet)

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

    def resume(self) -> None:
        """Let the paused request continue."""
        events = self.trace.events
        events += [replace(event, fault="resumed") for event in events if event.fault]
        self.traffic.release()

    async def terminate(self, copies: Sequence[Copy]) -> None:
        """Send SIGTERM to processes, and start them again once they have ended."""
        deployment = self.deployment
        for copy in copies:
            copy.is_terminating = True
            copy.process.terminate()
            self.traffic.note(copy.tap.name, "gets SIGTERM")
        await deployment.wait_until_idle(waits.QUIET_MIN)
        self.resume()
        await deployment.wait_at_most(waits.GRACE_PERIOD, lambda: not any(copy.is_running for copy in copies))
        await deployment.stop(*copies)
        await deployment.start(*copies)

    # ---- Time

    async def pass_time(self, later: Later) -> bool:
        """Restart the apps at a later time, and wait for their work. Return whether they have written anything."""
        deployment = self.deployment
        self.traffic.begin_task()
        await self.restart(later)
        await deployment.wait_until(lambda: not deployment.is_starting)
        if later.speed > 1:
            await self.wait_for_fast_timers()
        else:
            expected = Counter(later.until)
            await deployment.wait_at_most(later.wait, lambda: bool(expected) and self._has_had(expected))
            await self.linger(max(self.profile.longest_sleep, waits.START_QUIET))
        self.traffic.unprompted.clear()
        return bool(effects_of(self.trace.steps))

    async def wait_for_fast_timers(self) -> None:
        # A process with a fast clock is rarely idle, so idle time cannot be used here. First wait in real time for its
        # timers to fire. Then wait for the resulting work, in time that is adjusted for the machine's load.
        clock, end = self.deployment.clock, now() + waits.TIMER_WAIT - waits.START_QUIET
        await self.deployment.wait_until(lambda: now() > end)
        end = clock.fair_time + waits.START_QUIET
        await self.deployment.wait_until(lambda: clock.fair_time > end)

    async def restart(self, later: Later) -> None:
        """Kill the apps and start them at a later time, without waiting until they are ready."""
        deployment = self.deployment
        if later.seconds or later.speed > 1:
            deployment.needs_new_processes = True
            # Only the apps that can recover get the shifted clock. The others keep the real clock, so that the actions'
            # logins do not expire there.
            for name, copy in deployment.first_copies.items():
                if name in self.profile.recovering_apps:
                    shift = deployment.servers.clock_shift + later.seconds
                    copy.clock_variables = copy.process.clock_variables(shift, later.speed)
        # Advancing the clock restarts the SQL servers, which breaks all connections, so all apps must restart.
        # Otherwise, only the apps that can recover are restarted.
        apps = deployment.first_copies.keys() if later.seconds else self.profile.recovering_apps
        await deployment.stop(*(copy for copy in deployment.running if copy.tap.app in apps))
        if later.seconds:
            await deployment.servers.pass_time(later.seconds)
        self.traffic.note("the apps", f"are restarted {later}" if later.seconds else "are restarted")
        await deployment.start(*(copy for copy in deployment.first_copies.values() if not copy.is_running))
