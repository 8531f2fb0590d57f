"""Defines ``Runner``, which performs fault-free runs and experiments on its own deployment, one at a time.

Before each run, the runner restores the seed of the current case.
"""

import asyncio
import math
import signal
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, closing
from dataclasses import dataclass, field, replace
from itertools import pairwise
from typing import Final, NamedTuple

from quorate.cluster.description import ClusterDescription
from quorate.explore import waits
from quorate.explore.application.apps import ApplicationError, Command, with_output
from quorate.explore.application.deployment import Copy, Deployment, SecondCopyError
from quorate.explore.application.idle import TICK
from quorate.explore.application.reverse_proxy import WebExchange, decisive_response
from quorate.explore.application.servers import Servers, Snapshot
from quorate.explore.application.traffic import Trace
from quorate.explore.application.web_client import WebRequest, send
from quorate.explore.data import ActionResult, DataEntry, Observation
from quorate.explore.footprints import Footprint, union
from quorate.explore.plan import Experiment, ExperimentKind, Later, Point, Schedule, Step, Task, Workload
from quorate.explore.scenario import Scenario
from quorate.explore.stores.store import StoreBusyError
from quorate.explore.verdict.findings import ANY_APP, Event, route_of
from quorate.runtime.process.faketime import FakeClock, has_librdkafka

_RETRIES: Final = 3
_SILENCES_MAX: Final = 3


class LateWorkError(Exception):
    """An application that was assumed to be synchronous has done background work.

    The runs so far may have ended before that work, so the search must start again.
    """


@dataclass
class Profile:
    """The knowledge about the application that all runners share. The recordings fill it in."""

    is_synchronous: bool
    """Whether the application is assumed to work only during requests, so that a run ends with its last response."""
    quiet: float
    """The seconds of silence after which the application's work counts as finished."""
    longest_sleep: float
    """A more cautious version of ``quiet``, in seconds.

    It also covers sleeps that occur only in an action's first run, and the full polling interval of an app that is
    usually woken by a notification.
    """
    background_apps: set[str] = field(default_factory=set)
    """The apps that look for work by themselves. Their second copies never run in a fault-free run."""
    recovering_apps: set[str] = field(default_factory=set)
    """The apps whose restart might repair data: the background apps, and those that touch data when they start."""
    effects: dict[str, Counter[Point]] = field(default_factory=dict)
    """The effects that each action always has when it runs alone."""
    spared_tables: Collection[str] = ()
    """The tables in which running processes register themselves. They are not restored while the processes run."""
    polled: Footprint = field(default_factory=Footprint)
    """The data that the idle apps touch."""
    synchronous_actions: frozenset[str] = frozenset()
    """The recorded requests that have never caused any work after their responses."""
    ambient: frozenset[Point] = frozenset()
    """The statements that most recorded requests send: see ``recorded.kinds``."""


@dataclass(eq=False)
class Case:
    """Some actions, and the data from which their runs start. The scenario's own actions are one case."""

    actions: Mapping[str, str | WebRequest]
    """The command or the recorded request for each name."""
    profile: Profile
    snapshot: Snapshot | None = None
    """The seed. If it is None, each runner uses the data that its own ``setup`` command has left."""
    id: str = ""

    @property
    def is_recorded(self) -> bool:
        return self.snapshot is not None


class RunnerSettings(NamedTuple):
    """The settings that all runners of a search share."""

    scenario: Scenario
    cluster: ClusterDescription
    ports: Iterator[int]
    reset: str
    """The command that resets the upstream servers."""
    clock: FakeClock | None
    profile: Profile


class Recording(NamedTuple):
    """A fault-free run."""

    workload: Workload
    observation: Observation
    failure: str | None
    """The status and the output of the last task's command, if it has failed."""


class ExperimentRun(NamedTuple):
    """A run with a fault or a pause."""

    actions: Sequence[ActionResult]
    events: Sequence[Event]
    untested_reason: str | None
    """The reason why the run proves nothing: the fault was not injected, or the competitor did not overlap."""
    was_injected: bool
    stopped_at_fault: bool
    """Whether the application sent no write after the fault."""


def effects_of(steps: Iterable[Step]) -> Counter[Point]:
    return Counter(step.point for step in steps if step.is_effect and step.point.operation != "OffsetCommit")


class Runner:
    """One running instance of the application and its servers, on which runs are performed one at a time.

    All waits are measured in idle time, and raise ApplicationError if they time out.
    """

    def __init__(self, settings: RunnerSettings, servers: Servers, deployment: Deployment) -> None:
        self.scenario = settings.scenario
        self.case = Case({}, settings.profile)
        self.deployment = deployment
        self.seed: Sequence[DataEntry] = ()
        self.timer_wait = max(waits.START_QUIET, 2 * self.scenario.quiet) if self.scenario.quiet else waits.TIMER_WAIT
        """The silence after which no timer of the application is expected to fire any more."""
        self.knows_background = False
        """Whether the runner has learned the polls of the idle application. A synchronous application has none."""
        self.has_had_fault = False
        """Whether a fault has been injected into the present processes."""
        self._settings = settings
        self.servers = servers
        self._traffic = deployment.traffic
        self._own_snapshot = self._snapshot = Snapshot({}, {})
        self._needs_restart = False
        self._librdkafka_apps: set[str] = set()
        self._has_run: set[str] = set()

    @classmethod
    @asynccontextmanager
    async def started(cls, settings: RunnerSettings) -> AsyncIterator["Runner"]:
        """Start the servers and the application, and end them after the block."""
        async with AsyncExitStack() as cleanup:
            servers = Servers(settings.cluster, next(settings.ports) if settings.scenario.fake else 0)
            cleanup.push_async_callback(servers.close)
            await servers.connect(settings.scenario)
            deployment = Deployment(settings.scenario, servers, cleanup)
            await deployment.wire(settings.ports)
            runner = cls(settings, servers, deployment)
            await runner._start()
            yield runner

    @property
    def profile(self) -> Profile:
        return self.case.profile

    async def load(self, case: Case) -> None:
        """Switch to a case, and restore its seed."""
        self.case, self._traffic.ambient = case, case.profile.ambient
        self._snapshot = self.servers.relocated(case.snapshot) if case.snapshot else self._own_snapshot
        await self._begin()
        self.seed = await self.servers.read()

    async def _start(self) -> None:
        deployment, scenario, traffic, profile = self.deployment, self.scenario, self._traffic, self.profile
        await deployment.start_fake()
        await self._require("--reset", self._settings.reset)
        await self._require("schema", scenario.schema)
        traffic.catalog = await self.servers.catalog()
        await deployment.start(*deployment.first_copies.values())
        await deployment.wait_until_idle(waits.QUIET_MIN)
        profile.recovering_apps |= traffic.unprompted
        traffic.unprompted.clear()
        if not profile.is_synchronous:
            await deployment.wait_until_idle(max(profile.quiet, waits.START_QUIET))
        elif profile.recovering_apps:
            # A request at startup may have been the first poll, so wait for another.
            await deployment.wait_at_most(waits.START_QUIET)
        await self._require("setup", scenario.setup)
        if traffic.unprompted or any(copy.tap.is_subscriber for copy in deployment.running):
            profile.is_synchronous = False
        if not profile.is_synchronous:
            await self._learn_background()
        else:
            traffic.background.clear()
        self._librdkafka_apps = {copy.tap.app for copy in deployment.running if has_librdkafka(copy.process.pids())}
        traffic.is_learning = False
        traffic.catalog = await self.servers.catalog()
        deployment.tolerates_deaths = True
        self._own_snapshot = await self.servers.save()

    async def _learn_background(self) -> None:
        deployment, traffic = self.deployment, self._traffic
        if self.scenario.setup:
            traffic.touch()
            await deployment.wait_until_idle(self.scenario.quiet or waits.TIMER_WAIT)
        # Forget the requests of the startup and of ``setup``. Only those from now on are polls and heartbeats.
        traffic.background.clear()
        traffic.unprompted.clear()
        traffic.learned_footprints.clear()
        await deployment.wait_at_most(self.timer_wait)
        self.profile.polled = union([self.profile.polled, *traffic.learned_footprints])
        self.knows_background = True
        for name, copy in deployment.first_copies.items():
            if name in traffic.unprompted or copy.tap.is_subscriber or not copy.process.app.is_web_app:
                self.profile.background_apps.add(name)
                self.profile.recovering_apps.add(name)

    async def learn_polls(self) -> None:
        """Watch the idle apps on the present seed. A poll may send further queries once its tables have rows."""
        traffic = self._traffic
        await self.deployment.wait_at_most(waits.START_QUIET)
        known, traffic.is_learning = dict(traffic.background), True
        traffic.background = {}
        await self.deployment.wait_at_most(self.timer_wait)
        traffic.is_learning = False
        # A background job that was queued in the seed also runs now. Keep only repeated requests without effects.
        polls = {
            poll: times for poll, times in traffic.background.items() if len(times) > 1 and not poll.outcome.effect
        }
        # Drop the new timestamps. The time between the two periods of watching would look like a long sleep.
        traffic.background = {poll: [] for poll in polls} | known

    async def _require(self, key: str, command: str) -> None:
        failure = await self.deployment.execute(key, command)
        if failure:
            raise ApplicationError(self.deployment.with_outputs(failure))

    # ---- Between runs

    @property
    def can_pass_time(self) -> bool:
        return self._settings.clock is not None

    @property
    def uses_fast_clock(self) -> bool:
        """Whether to speed up the apps' clocks to find slow timers. A scenario that sets ``quiet`` turns this off."""
        return (
            self.can_pass_time
            and not self.scenario.quiet
            and bool(self.profile.recovering_apps - self._librdkafka_apps)
        )

    @property
    def clock_shift(self) -> int:
        return self.servers.clock_shift

    def replace_processes(self) -> None:
        """Restart the apps before the next run, because a fault may have left their processes in a bad state."""
        self._needs_restart = True

    def poll_interval(self, app: str) -> float:
        """Return the longest sleep between the polls of an idle app, or 0 if a server wakes it."""
        copy = self.deployment.first_copies.get(app)
        times = []
        for point, seen in self._traffic.polls(app).items():
            if copy and point.service != "kafka" and point not in copy.tap.long_polls:
                times += seen
        return max((later - earlier for earlier, later in pairwise(sorted(times))), default=0.0)

    @property
    def standing_copies(self) -> list[str]:
        """The apps whose second copies can keep running between runs, because they do no background work."""
        apps = [app.name for app in self.scenario.apps if self.scenario.races and not app.one_copy]
        return [app for app in apps if app not in self.profile.background_apps]

    async def _begin(self, second_copies: Collection[str] = ()) -> Trace:
        """Restore the seed and begin a run. The second copies of the apps in ``second_copies`` are started first."""
        deployment = self.deployment
        if self._traffic.run.hit is None and not self._needs_restart:
            self._refuse_late_work()
        self._traffic.begin_run()
        unwanted = self.profile.background_apps.difference(second_copies)
        await deployment.stop(*(deployment.second_copies[app] for app in unwanted))
        if self._needs_restart:
            await deployment.stop(*deployment.running)
            await self._restore(spared_tables=())
            for copy in deployment.first_copies.values():
                copy.clock_variables = {}
            await deployment.start(*deployment.first_copies.values())
            await deployment.wait_until_idle(self.profile.quiet)
            self._needs_restart = self.has_had_fault = False
        else:
            try:
                await self._restore(self.profile.spared_tables)
            except StoreBusyError:
                self.replace_processes()
                return await self._begin(second_copies)
        missing = [app for app in second_copies if not deployment.second_copies[app].is_running]
        if missing:
            await deployment.start_second_copies(missing)
            await deployment.wait_until_idle(waits.QUIET_MIN)
        await self.servers.forget_messages()
        self._traffic.unprompted.clear()
        return self._traffic.begin_run()

    async def _restore(self, spared_tables: Collection[str]) -> None:
        await self._require("--reset", self._settings.reset)
        await self.servers.restore(self._snapshot, spared_tables)

    async def observe(self, actions: Sequence[ActionResult]) -> Observation:
        return Observation(tuple(actions), await self.servers.read())

    async def check(self) -> str | None:
        """Run the scenario's ``check``. If it fails, return a description of that."""
        return await self.deployment.execute("check", self.scenario.check)

    # ---- Waiting

    @property
    def _settle_time(self) -> float:
        has_worked_late = self.case.is_recorded and not all(step.in_request for step in self._traffic.run.steps)
        return waits.SETTLE if self.profile.is_synchronous and not has_worked_late else self.profile.quiet

    async def wait_for_unknown_work(self) -> None:
        """Wait for the background work of a request that runs for the first time, while its client is waiting."""
        deployment, profile, steps = self.deployment, self.profile, self._traffic.run.steps

        def has_begun() -> bool:
            return any(step.is_effect and not step.in_request for step in steps)

        await deployment.wait_until_idle(waits.QUIET_MIN if profile.background_apps else waits.SETTLE)
        if any(step.is_effect and step.footprint.conflicts_with(profile.polled) for step in steps):
            polling = max(map(self.poll_interval, profile.background_apps), default=0.0)
            await deployment.wait_at_most(waits.SLEEP_MARGIN * polling, has_begun)
        if has_begun() or any(not step.in_request and not step.is_poll for step in steps[-1:]):
            await deployment.wait_until_idle(
                self.scenario.quiet or (waits.START_QUIET if profile.background_apps else waits.QUIET_MIN)
            )

    async def linger(self, silence: float) -> None:
        """Wait for a long silence, but give up after a few times its length.

        The limit is needed because a rare heartbeat, which the search has not learned, can interrupt every silence.
        """
        await self.deployment.wait_at_most(_SILENCES_MAX * silence, lambda: self.deployment.is_idle(silence))
        await self.deployment.wait_until_idle(self._settle_time)

    async def watch_for_late_work(self) -> None:
        """Check that a synchronous application stays silent after its runs. Raises LateWorkError."""
        if self.profile.is_synchronous and not self.case.is_recorded:
            await self.deployment.wait_at_most(self.timer_wait, lambda: bool(self._traffic.unprompted))
            self._refuse_late_work()

    def _refuse_late_work(self) -> None:
        if self.profile.is_synchronous and not self.case.is_recorded and self._traffic.unprompted:
            raise LateWorkError

    async def let_consumers_commit(self) -> None:
        """Wait until the Kafka consumers have committed their offsets.

        An earlier restart would deliver a dropped record again, which would hide the bug.
        """
        await self._wait_for_offsets(self.deployment.running, since=self._traffic.active_at)

    async def _wait_for_offsets(self, copies: Iterable[Copy], since: float) -> None:
        """Wait until each Kafka consumer has committed offsets, or until its auto-commit interval has passed."""
        consumers = [copy.tap for copy in copies if copy.tap.is_consumer]
        remaining = since + waits.TIMER_WAIT - self.deployment.clock.now
        await self.deployment.wait_at_most(remaining, lambda: all(tap.committed_at >= since for tap in consumers))

    # ---- Time

    async def pass_time(self, later: Later) -> bool:
        """Restart the apps at a later time, and wait for their work. Return whether they have written anything."""
        deployment = self.deployment
        self._traffic.begin_task()
        await self._restart(later)
        await deployment.wait_until(lambda: not deployment.is_starting)
        if later.speed > 1:
            await self._wait_for_fast_timers()
        else:
            expected = Counter(later.until)
            await deployment.wait_at_most(later.wait, lambda: bool(expected) and self._has_had(expected))
            await self.linger(max(self.profile.longest_sleep, waits.START_QUIET))
        self._traffic.unprompted.clear()
        return bool(effects_of(self._traffic.run.steps))

    async def _wait_for_fast_timers(self) -> None:
        # A process with a fast clock is rarely idle, so idle time cannot be used here. First wait in real time for its
        # timers to fire. Then wait for the resulting work, in time that is adjusted for the machine's load.
        clock, end = self.deployment.clock, time.monotonic() + waits.TIMER_WAIT - waits.START_QUIET
        await self.deployment.wait_until(lambda: time.monotonic() > end)
        end = clock.fair_time + waits.START_QUIET
        await self.deployment.wait_until(lambda: clock.fair_time > end)

    async def _restart(self, later: Later) -> None:
        deployment, clock = self.deployment, self._settings.clock
        if clock and (later.seconds or later.speed > 1):
            self.replace_processes()
            # Only the apps that can recover get the shifted clock. The others keep the real clock, so that the actions'
            # logins do not expire there.
            for name, copy in deployment.first_copies.items():
                if name in self.profile.recovering_apps:
                    shift = self.clock_shift + later.seconds
                    copy.clock_variables = clock.variables(copy.process.pids(), shift, later.speed)
        # Advancing the clock restarts the SQL servers, which breaks all connections, so all apps must restart.
        # Otherwise, only the apps that can recover are restarted.
        apps = deployment.first_copies.keys() if later.seconds else self.profile.recovering_apps
        await deployment.stop(*(copy for copy in deployment.running if copy.tap.app in apps))
        if later.seconds:
            await self.servers.pass_time(later.seconds)
        self._traffic.note("the apps", f"are restarted {later}" if later.seconds else "are restarted")
        await deployment.start(*(copy for copy in deployment.first_copies.values() if not copy.is_running))

    async def restart_gracefully(self) -> None:
        """Send SIGTERM to the apps that can recover, and start them again once they have ended."""
        copies = [copy for copy in self.deployment.running if copy.tap.app in self.profile.recovering_apps]
        await self._terminate([copy for copy in copies if copy.process.handles_sigterm()])
        await self.deployment.wait_until_idle(self.profile.quiet)
        self._traffic.unprompted.clear()

    # ---- Fault-free runs

    async def record(self, schedule: Schedule, *, first_entrance: int = 0, silence: float = 0.0) -> list[Recording]:
        """Run the tasks in order, and return a recording for each. Actions alternate between the two entrances."""
        action_count = sum(isinstance(task, str) for task in schedule)
        run = await self._begin(self.standing_copies if first_entrance + action_count > 1 else ())
        if not schedule:
            return [Recording(Workload((), ()), await self.observe(()), None)]
        recordings: list[Recording] = []
        actions: list[ActionResult] = []
        for length, task in enumerate(schedule, 1):
            failure = None
            if isinstance(task, Later):
                await self.pass_time(task)
            else:
                caller = await self._act(task, (first_entrance + len(actions)) % 2, silence)
                if length == 1 or effects_of(run.steps):
                    await self._wait_for_usual_effects(task)
                self._refuse_late_work()
                self._learn_sleeps(task)
                actions.append(caller.result._replace(has_written=bool(effects_of(run.steps))))
                failure = caller.failure
            workload = Workload(schedule[:length], list(run.steps), union(run.direct))
            recordings.append(Recording(workload, await self.observe(actions), failure))
            if failure and length == 1:
                break  # Each action must succeed alone, so the rest of this run would have no use.
        return recordings

    async def record_with_fast_clock(self, action: str) -> Observation:
        """Run an action on processes with a fast clock, and wait for their slow timers."""
        await self._begin()
        await self._restart(Later(speed=waits.FAST_CLOCK))
        await self.deployment.wait_until(lambda: not self.deployment.is_starting)
        with ExitStack() as stack:
            await self.deployment.wait_until(_Caller(self, action, 0, stack).has_ended)
        await self._wait_for_fast_timers()
        return await self.observe(())

    async def record_backlog(self, actions: Sequence[str]) -> Recording:
        """Run the actions one after another while the workers are paused, and then let the workers catch up."""
        deployment = self.deployment
        run = await self._begin()
        run.defers_background = True
        results = []
        for action in actions:
            with ExitStack() as stack:
                caller = _Caller(self, action, 0, stack)
                await self._wait_until_blocked(caller)
                if not caller.has_ended():  # The action is waiting for its background job.
                    self._traffic.release()
                await deployment.wait_until(caller.has_ended)
            results.append(caller.result)
        self._traffic.release()
        await self.linger(max(self.profile.longest_sleep, waits.START_QUIET))
        return Recording(Workload(tuple(actions), run.steps), await self.observe(results), None)

    async def _act(self, action: str, entrance: int = 0, silence: float = 0.0) -> "_Caller":
        """Run an action, and wait until its background work has finished too."""
        self._traffic.begin_task()
        with ExitStack() as stack:
            caller = _Caller(self, action, entrance, stack)
            await self.deployment.wait_until(caller.has_ended)
        if action in self.profile.synchronous_actions:
            await self.deployment.wait_until_idle(waits.SETTLE)
            if all(step.in_request for step in self._traffic.run.steps):
                return caller
        await self.deployment.wait_until_idle(silence or self._settle_time)
        return caller

    def _learn_sleeps(self, action: str) -> None:
        """Raise ``quiet`` and ``longest_sleep`` in the profile to cover the sleeps of the action that just ran."""
        profile, usual_effects = self.profile, self.profile.effects.get(action)
        # Ignore silences that ended with an unusual effect, such as a rare heartbeat. They are not part of the action.
        sleeps = [sleep for sleep, effect in self._traffic.run.sleeps if not usual_effects or effect in usual_effects]
        is_first_use = action not in self._has_run
        self._has_run.add(action)
        for app, seconds, ends_with_poll in () if self.scenario.quiet else sleeps:
            # The action arrived partway through a polling interval, so the next run may wait for the whole interval.
            longest = max(seconds, self.poll_interval(app)) if ends_with_poll else seconds
            usual = seconds if seconds < longest * waits.WOKEN_WITHIN else longest
            profile.longest_sleep = max(profile.longest_sleep, waits.QUIET_MIN + waits.SLEEP_MARGIN * longest)
            if not is_first_use:
                profile.quiet = max(profile.quiet, waits.QUIET_MIN + waits.SLEEP_MARGIN * usual)

    def _has_had(self, effects: Counter[Point] | None) -> bool:
        return effects_of(self._traffic.run.steps) >= (effects or Counter())

    async def _wait_for_usual_effects(self, action: str) -> None:
        """Wait longer if an action has done less than usual, because an app may sleep longer than it did at first."""
        expected = self.profile.effects.get(action)
        is_synchronous = self.profile.is_synchronous or action in self.profile.synchronous_actions
        if not is_synchronous and not self._has_had(expected):
            await self.deployment.wait_at_most(self.timer_wait, lambda: self._has_had(expected))
            await self.deployment.wait_until_idle(self.profile.quiet)

    # ---- Experiments

    async def run(self, experiment: Experiment, has_failed: Callable[[ActionResult], bool]) -> ExperimentRun:
        """Run an experiment until the application is idle. ``has_failed`` tells whether a caller would retry."""
        deployment = self.deployment
        deployment.checks_bypasses = False  # The fault-free runs have already checked every action.
        *earlier, task = experiment.schedule
        # The competitor's copies start before the pause, because the paused request could time out during their
        # startup. Without a competing action, a second worker starts during the pause instead, because many workers
        # take over seemingly abandoned background jobs at startup.
        starts_first = experiment.competitor and isinstance(task, str)
        run = await self._begin({*self.standing_copies, *experiment.second_copies} if starts_first else ())
        results = [(await self._act(str(action))).result for action in earlier]
        self._traffic.begin_task(experiment)
        self.has_had_fault |= not experiment.kind.is_race
        with ExitStack() as stack:
            callers = []
            if isinstance(task, Later):
                await self._restart(task)
            else:
                callers.append(_Caller(self, task, 0, stack))
            await self._wait_for_injection(task, callers)
            run.experiment = None
            untested_reason = None
            if run.hit is None:
                untested_reason = "the application did not send this request again"
            elif experiment.kind.is_race:
                untested_reason = await self._compete(experiment, callers, stack)
                self._resume()
            elif experiment.kind is ExperimentKind.EXPIRY:
                untested_reason = await self._expire(experiment, callers, stack)
            elif experiment.kind is ExperimentKind.SIGTERM:
                await self._terminate(self._senders())
            elif experiment.kind in (ExperimentKind.KILL_BEFORE, ExperimentKind.KILL_AFTER):
                await self._kill(experiment)
            await deployment.wait_until(lambda: _have_ended(callers))
        await self._wait_for_consequences(experiment, has_failed=any(has_failed(caller.result) for caller in callers))
        stopped_at_fault = run.hit is not None and not any(call.request.write for call in run.after_hit)
        for caller in callers:
            result = caller.result._replace(is_response_ordered=experiment.step.in_request)
            results.append(await self._retried(result, has_failed))
        return ExperimentRun(results, run.events, untested_reason, run.hit is not None, stopped_at_fault)

    async def _wait_for_injection(self, task: Task, callers: Sequence["_Caller"]) -> None:
        silence = self.profile.quiet if self.profile.is_synchronous else self.profile.quiet + waits.TIMER_WAIT
        sleep = task.wait if isinstance(task, Later) else 0.0
        run = self._traffic.run
        await self.deployment.wait_at_most(sleep, lambda: run.hit is not None)
        await self.deployment.wait_until(lambda: _have_ended(callers) or run.hit is not None)
        await self.deployment.wait_at_most(
            waits.CALLER_TIMEOUT + silence, lambda: run.hit is not None or self.deployment.is_idle(silence)
        )
        for copy in self._senders():
            copy.is_starting = False  # The copy may be paused during its startup, so do not wait until it is ready.

    def _senders(self) -> list[Copy]:
        """Return the copy that sent the request into which the fault was injected.

        If the request went to a stored URL, such as a webhook, the sender is unknown, so return all first copies.
        """
        hit = self._traffic.run.hit
        if hit and hit.point.app == ANY_APP:
            return list(self.deployment.first_copies.values())
        return [copy for copy in self.deployment.running if hit and copy.tap is hit.tap]

    async def _compete(self, experiment: Experiment, callers: list["_Caller"], stack: ExitStack) -> str | None:
        """Let the competitor run until it ends or is blocked.

        Return None if it really raced with the paused request, and otherwise the reason why it did not.
        """
        deployment, run, task = self.deployment, self._traffic.run, experiment.schedule[-1]
        try:
            await deployment.start_second_copies(list(experiment.second_copies))
        except SecondCopyError as error:
            if deployment.is_starting:
                await deployment.stop(*deployment.second_copies.values())
            return str(error)
        if experiment.competitor:
            run.after_hit.clear()
            callers.append(_Caller(self, experiment.competitor, 1, stack))
            await self._wait_until_blocked(callers[-1])
            if self._has_overlapped(experiment):
                return None
            await deployment.wait_at_most(self.timer_wait, lambda: self._has_overlapped(experiment))
            await self._wait_until_blocked(callers[-1])
            if self._has_overlapped(experiment):
                return None
            state = "ended" if callers[-1].has_ended() else "waited inside the application"
            return f"{experiment.competitor} {state}, and sent no conflicting request during the pause"

        await deployment.wait_at_most(task.wait if isinstance(task, Later) else 0.0)
        await deployment.wait_until_idle(self.profile.longest_sleep)
        for app in experiment.second_copies:
            copy = deployment.second_copies[app]
            if not any(call.tap is copy.tap and call.footprint for call in run.after_hit):
                return str(SecondCopyError(app, "did not look for work" if copy.is_running else copy.last_exit))
        return None

    def _has_overlapped(self, experiment: Experiment) -> bool:
        run = self._traffic.run
        calls = [call for call in run.after_hit if not call.is_empty_poll]
        if run.hit and experiment.step.in_request and experiment.step.point.app in experiment.second_copies:
            # Requests from the paused copy do not come from the competitor.
            calls = [call for call in calls if call.tap is not run.hit.tap]
        return any(call.footprint.conflicts_with(experiment.contested) for call in calls)

    async def _wait_until_blocked(self, caller: "_Caller") -> None:
        """Wait until an action and its background work have ended, or are blocked by a paused request."""
        steps, usual_effects = self._traffic.run.steps, self.profile.effects[caller.name]

        def is_blocked() -> bool:
            if caller.has_ended():
                has_finished = effects_of(steps[caller.first_step :]) >= usual_effects
                is_overdue = time.monotonic() > caller.ended_at + self.profile.longest_sleep + waits.PAUSE_MAX
                return is_overdue or self.deployment.is_idle(waits.SETTLE if has_finished else self._settle_time)
            waits_for_lock = any(call.in_request for call in self._traffic.pending.keys() - {self._traffic.run.hit})
            return self.deployment.is_idle(waits.QUIET_MIN if waits_for_lock else self.profile.quiet)

        await self.deployment.wait_until(is_blocked)

    def _resume(self) -> None:
        events = self._traffic.run.events
        events += [replace(event, fault="resumed") for event in events if event.fault]
        self._traffic.release()

    async def _expire(self, experiment: Experiment, callers: list["_Caller"], stack: ExitStack) -> str | None:
        """Freeze a process for longer than its sessions last, as a long garbage collection does."""
        self.replace_processes()
        senders = self._senders()
        for copy in senders:
            copy.process.signal_all(signal.SIGSTOP)
            await self.deployment.expire_sessions(copy)
            self._traffic.note(copy.tap.name, "freezes, and its sessions expire")
        untested_reason = await self._compete(experiment, callers, stack) if experiment.second_copies else None
        for copy in senders:
            copy.tap.sent.clear()
            copy.process.signal_all(signal.SIGCONT)
        self._resume()
        consumers = [copy.tap for copy in senders if copy.tap.is_consumer]
        await self.deployment.wait_at_most(waits.RESPONSE_WAIT, lambda: all(tap.has_joined for tap in consumers))
        return untested_reason

    async def _terminate(self, copies: Sequence[Copy]) -> None:
        deployment = self.deployment
        for copy in copies:
            copy.is_terminating = True
            copy.process.terminate()
            self._traffic.note(copy.tap.name, "gets SIGTERM")
        await deployment.wait_until_idle(waits.QUIET_MIN)
        self._resume()
        await deployment.wait_at_most(waits.GRACE_PERIOD, lambda: not any(copy.is_running for copy in copies))
        await deployment.stop(*copies)
        await deployment.start(*copies)

    async def _kill(self, experiment: Experiment) -> None:
        deployment, victims = self.deployment, self._senders()
        if experiment.kind is ExperimentKind.KILL_BEFORE:
            # The other threads continue during the pause, and one of them may acknowledge the unfinished work.
            if experiment.step.point.operation != "OffsetCommit":
                await self._wait_for_offsets(victims, since=deployment.clock.now + TICK)
            await deployment.wait_until_idle(waits.QUIET_MIN)
        await deployment.stop(*victims)
        self._traffic.run.pauses.clear()
        for victim in victims:
            self._traffic.note(victim.tap.name, "is killed, and restarted")
        await deployment.start(*victims)

    async def _wait_for_consequences(self, experiment: Experiment, *, has_failed: bool) -> None:
        deployment, run, kind = self.deployment, self._traffic.run, experiment.kind
        if kind.is_race or run.hit is None:
            await deployment.wait_until_idle(self._settle_time)
            return
        if kind not in (ExperimentKind.LOST_RESPONSE, ExperimentKind.ERROR):
            await deployment.wait_until_idle(self.profile.longest_sleep)
            return
        sender = run.hit.tap.name

        def has_reacted() -> bool:
            return not next(event for event in reversed(run.events) if event.sender == sender).fault

        # If the process has neither reacted to the error nor reported it to the caller, it may be waiting to retry.
        if not has_failed and not self.scenario.quiet and experiment.step.point.operation != "OffsetCommit":
            await deployment.wait_at_most(waits.TIMER_WAIT, has_reacted)
        await deployment.wait_until_idle(self._settle_time + waits.BACKOFF)

    async def _retried(self, result: ActionResult, has_failed: Callable[[ActionResult], bool]) -> ActionResult:
        """Return the result of an action, after repeating it if the scenario says that its callers do so."""
        for _ in range(_RETRIES):
            if self.scenario.retries(route_of(result.name)) and has_failed(result):
                result = (await self._act(result.name)).result._replace(is_response_ordered=False)
        return result


class _Replay:
    """A recorded request that is being replayed. Like a ``Command``, it has a ``status``, which is 0 for success."""

    def __init__(self, runner: Runner, request: WebRequest, entrance: int) -> None:
        assert runner.case.snapshot is not None
        self.status: int | None = None
        self.exchanges: list[WebExchange] = []
        self._deployment = deployment = runner.deployment
        # Rewrite the ports in the request. An app that checks the origin accepts only the $WEB of its own entrance.
        own_ports = deployment.entrances[entrance if deployment.second_copies[request.app].is_running else 0].ports
        ports = {port: own_ports.get(variable, port) for variable, port in runner.case.snapshot.ports.items()}
        deployment.open_requests.add(id(self))
        self._task = asyncio.create_task(
            self._send(request.for_replay(ports), deployment.port_of(request.app, entrance))
        )

    async def _send(self, request: WebRequest, port: int) -> None:
        exchange = await send(request, port)
        self.exchanges.append(exchange)
        self.status = int(exchange.status >= 400)
        self._deployment.open_requests.discard(id(self))
        self._deployment.traffic.changed.set()

    def close(self) -> None:
        self._task.cancel()
        self._deployment.open_requests.discard(id(self))


class _Caller:
    """A running action. It is killed when ``stack`` closes."""

    def __init__(self, runner: Runner, name: str, entrance: int, stack: ExitStack) -> None:
        self.name = name
        self.first_step = len(runner.deployment.traffic.run.steps)
        self.ended_at = math.inf
        self._deployment = runner.deployment
        self._entrance_index = entrance
        self._deployment.traffic.action_started(name, entrance)
        self._sender: Command | _Replay
        self._exchanges = runner.deployment.entrances[entrance].proxy.exchanges
        self._exchanges.clear()
        action = runner.case.actions[name]
        if isinstance(action, WebRequest):
            self._sender = stack.enter_context(closing(_Replay(runner, action, entrance)))
            self._exchanges = self._sender.exchanges
        else:
            environment = runner.deployment.entrances[entrance].environment
            self._sender = stack.enter_context(runner.deployment.command(action, environment))
        self._result: ActionResult | None = None

    @property
    def result(self) -> ActionResult:
        assert self._result is not None
        return self._result

    @property
    def failure(self) -> str | None:
        """A description of the action's failure, or None. It includes the output only after ``stack`` has closed."""
        if isinstance(self._sender, _Replay):
            return None if self.result.succeeded else f"{self.name} got status {self.result.status}"
        if not self.result.succeeded:
            return with_output(f"actions.{self.name} exited with status {self._sender.status}", self._sender.output)
        return f"actions.{self.name} got status {self.result.status}" if self.result.status >= 500 else None

    def has_ended(self) -> bool:
        """Return whether the action has ended or is stuck, and record that the first time."""
        status = self._sender.status
        if self._result is None and (status is not None or self._deployment.is_idle(waits.CALLER_TIMEOUT)):
            response = decisive_response(self.name, self._exchanges)
            self._result = ActionResult(self.name, status == 0, response)
            self.ended_at = time.monotonic()
            self._deployment.traffic.action_ended(self._result, self._entrance_index, timed_out=status is None)
        return self._result is not None


def _have_ended(callers: Sequence[_Caller]) -> bool:
    """Return whether all callers have ended.

    This does not stop at the first running caller, because ``has_ended`` also records the time of the end.
    """
    running = [caller for caller in callers if not caller.has_ended()]
    return not running
