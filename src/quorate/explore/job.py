"""A job runs actions on its own copy of the application, one run after another, each from the same data."""

from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from dataclasses import replace
from itertools import pairwise
from typing import Final

from quorate.cluster.description import ClusterDescription
from quorate.explore.application import Application, Instance
from quorate.explore.data import DataEntry
from quorate.explore.findings import ANY_APP, ActionResult
from quorate.explore.plan import Experiment, Kind
from quorate.explore.processes import ApplicationError, Command, with_output
from quorate.explore.rest import TICK
from quorate.explore.scenario import Scenario
from quorate.explore.servers import Servers
from quorate.explore.stores.store import StoreBusyError
from quorate.explore.traffic import Run
from quorate.explore.verdict import Observation

QUIET_MIN: Final = 0.2
TIMER_WAIT: Final = 5.5
"""The idle seconds that cover the usual timers, among them the 5 s after which Kafka's clients commit offsets."""
_START_QUIET: Final = 1.2
"""The silence that ends the first start. Celery, for one, waits a second for other workers."""
_BACKOFF: Final = 0.4
"""The further silence after an error, in which a client reconnects and retries."""
_CALLER_TIMEOUT: Final = 30.0
"""The silence after which an action's caller gives up."""
_RETRIES: Final = 3
_SILENCES_MAX: Final = 3


class Job:
    """A started application with its seed. All waits are in idle time, and raise ApplicationError if they time out."""

    def __init__(self, scenario: Scenario, servers: Servers, application: Application, reset: str) -> None:
        self.scenario = scenario
        self.servers = servers
        self.application = application
        self.quiet = scenario.quiet or QUIET_MIN
        self.longest_sleep = self.quiet
        """Unlike ``quiet``, this covers a first request's sleeps, and the polls of an app that is usually woken."""
        self.seed: Sequence[DataEntry] = ()
        self.needs_restart = False
        """Whether the next run gets new processes, because an earlier one may have left its traces in them."""
        self.is_registration: Callable[[DataEntry], bool] = lambda _: False
        """Whether a process has written a row about itself. A restore must not take that from a running process."""
        self._traffic = application.traffic
        self._reset = reset

    @classmethod
    @asynccontextmanager
    async def created(
        cls, scenario: Scenario, cluster: ClusterDescription, ports: Iterator[int], reset: str
    ) -> AsyncIterator["Job"]:
        """Start the servers and the application, and end them after the block."""
        async with AsyncExitStack() as cleanup:
            servers = Servers(cluster, next(ports) if scenario.fake else 0)
            cleanup.push_async_callback(servers.close)
            await servers.connect(scenario)
            job = cls(scenario, servers, Application(scenario, servers, ports, cleanup), reset)
            await job._start()
            yield job

    async def _start(self) -> None:
        application, scenario, traffic = self.application, self.scenario, self._traffic
        await application.start_fake()
        await self._require("--reset", self._reset)
        await self._require("schema", scenario.schema)
        await application.start_all()
        await application.rest(max(self.quiet, _START_QUIET))
        if scenario.setup:
            await self._require("setup", scenario.setup)
            traffic.touch()
            await application.rest(scenario.quiet or TIMER_WAIT)

        # The start and the set-up did work. Only what the application sends from now on is its background.
        traffic.background.clear()
        end = application.clock.now + (max(_START_QUIET, 2 * scenario.quiet) if scenario.quiet else TIMER_WAIT)
        await application.until(lambda: application.clock.now >= end)
        traffic.is_learning = False
        application.tolerate_deaths()
        await self.servers.save_seed()
        await self.begin()
        self.seed = await self.servers.read()

    async def _require(self, key: str, command: str) -> None:
        if failure := await self.application.execute(key, command):
            raise ApplicationError(self.with_apps(failure))

    def with_apps(self, message: str) -> str:
        """Append the output of the apps, which usually has the reason for a failure."""
        for name, instance in self.application.instances.items():
            if output := instance.process.output():
                message += "\n" + with_output(f"apps.{name} was running", output)
        return message

    def poll_interval(self, process: str) -> float:
        """Return the longest sleep between the polls of an idle process, or 0 if a server wakes it."""
        instance = self.application.instances.get(process)
        if instance is None:
            return 0.0
        times = []
        for point, seen in self._traffic.polls(process).items():
            if point.service != "kafka" and point not in instance.tap.long_polls:
                times += seen
        return max((later - earlier for earlier, later in pairwise(sorted(times))), default=0.0)

    async def begin(self, experiment: Experiment | None = None) -> Run:
        """Put the seed back, and begin a run."""
        self._traffic.begin(None)
        for second in self.application.seconds.values():
            await self.application.stop(second)
        if not self.needs_restart:
            try:
                await self._restore()
            except StoreBusyError:
                self.needs_restart = True
        if self.needs_restart:
            await self.application.stop_all()
            await self._restore()
            self.application.set_clock(None)
            await self.application.start_all()
            await self.application.rest(self.quiet)
            await self.servers.forget_messages()
            self.needs_restart = False
        return self._traffic.begin(experiment)

    async def _restore(self) -> None:
        await self._require("--reset", self._reset)
        await self.servers.restore(lambda entry: not self.needs_restart and self.is_registration(entry))

    async def observe(self, results: Sequence[ActionResult]) -> Observation:
        return Observation(results, await self.servers.read(), seed=self.seed)

    async def check(self) -> str:
        """Return how the scenario's ``check`` has failed, or ""."""
        return await self.application.execute("check", self.scenario.check)

    async def linger(self, silence: float) -> None:
        """Wait for a long silence. A heartbeat that is too rare to learn may prevent it, so the wait is limited."""
        application = self.application
        limit = application.clock.now + _SILENCES_MAX * silence
        await application.until(lambda: application.is_at_rest(silence) or application.clock.now > limit)
        await application.rest(self.quiet)

    async def let_consumers_commit(self) -> None:
        """Wait for the offsets of the work so far. A restart before that would bring back a record that was dropped."""
        await self._until_committed(self.application.instances.values(), since=self._traffic.active_at)

    async def _until_committed(self, instances: Iterable[Instance], since: float) -> None:
        """Wait until each Kafka consumer has committed offsets, or has let its timer pass."""
        clock = self.application.clock
        consumers = [one.tap for one in instances if one.tap.is_consumer]
        await self.application.until(
            lambda: all(tap.committed_at >= since for tap in consumers) or clock.now > since + TIMER_WAIT
        )

    async def restart(self, seconds_later: float) -> None:
        """Restart the apps on the present data, after it has aged."""
        self.needs_restart = bool(seconds_later)
        await self.application.stop_all()
        if seconds_later:
            await self.servers.age(seconds_later)
        await self.application.start_all()

    # ---- Actions

    async def act(self, name: str, quiet: float) -> str:
        """Run an action, and wait for all that follows from it. Return how it has failed, or ""."""
        with ExitStack() as stack:
            caller = _Caller(self, name, stack)
            await self.application.until(caller.has_ended)
        await self.application.rest(quiet)
        command = caller.command
        return (
            with_output(f"actions.{name} exited with status {command.status}", command.output) if command.status else ""
        )

    async def perform(self, experiment: Experiment) -> tuple[Run, list[ActionResult]]:
        """Run an action with its fault, until the application is at rest."""
        application = self.application
        run = await self.begin(experiment)
        callers: list[_Caller] = []

        def have_ended() -> bool:
            running = [caller for caller in callers if not caller.has_ended()]
            return not running

        with ExitStack() as stack:
            callers.append(_Caller(self, experiment.action, stack))
            await application.until(
                lambda: bool(run.fired) or (have_ended() and application.is_at_rest(self.quiet + TIMER_WAIT))
            )
            run.experiment = None
            if run.hold and experiment.kind.kills:
                await self._kill(experiment, run)
            elif run.hold:
                if experiment.rival:
                    callers.append(_Caller(self, experiment.rival, stack))
                await self._race(experiment, run, have_ended)
            await application.until(have_ended)
        got_error = experiment.kind in (Kind.LOST_RESPONSE, Kind.ERROR)
        if run.fired and got_error and callers[0].command.status == 0:
            await self._until_reaction(experiment, run)
        quiet = self.longest_sleep if experiment.kind.kills else self.quiet
        await application.rest(quiet + _BACKOFF if got_error else quiet)
        return run, [await self._result(caller) for caller in callers]

    async def _until_reaction(self, experiment: Experiment, run: Run) -> None:
        """Wait for a process that has been silent since its error, and has not passed it on to the caller.

        It may yet repeat the write, and no recording shows how long it sleeps before that.
        """
        point, clock = experiment.step.point, self.application.clock
        if self.scenario.quiet or point.operation == "OffsetCommit":
            return

        def has_reacted() -> bool:
            latest = next(event for event in reversed(run.events) if event.sender == point.process)
            return not latest.fault

        limit = clock.now + TIMER_WAIT
        await self.application.until(lambda: has_reacted() or clock.now > limit)

    async def _race(self, experiment: Experiment, run: Run, watch_callers: Callable[[], object]) -> None:
        point = experiment.step.point
        if not experiment.rival:
            second = self.application.seconds[point.process]
            self._traffic.note(second.tap.name, "starts")
            await self.application.start(second)

        def is_at_rest() -> bool:
            watch_callers()
            return self.application.is_at_rest(self.quiet)

        await self.application.until(is_at_rest)
        hold, run.hold = run.hold, None
        assert hold is not None
        held = next(event for event in run.events if event.fault)
        run.events.append(replace(held, fault="released"))
        self._traffic.touch()
        hold.release()

    async def _kill(self, experiment: Experiment, run: Run) -> None:
        application, point = self.application, experiment.step.point
        victims = [one for name, one in application.instances.items() if point.process in (name, ANY_APP)]
        if experiment.kind is Kind.KILL_BEFORE:
            # The other threads go on during the hold, and one of them may acknowledge the unfinished work.
            if point.operation != "OffsetCommit":
                await self._until_committed(victims, since=application.clock.now + TICK)
            await application.rest(QUIET_MIN)
        for victim in victims:
            await application.stop(victim)
            self._traffic.note(victim.tap.name, "is killed, and restarted")
            await application.start(victim)
        run.hold = None

    async def _result(self, caller: "_Caller") -> ActionResult:
        """Return the result of an action, after repeating it if the scenario says so."""
        succeeded = caller.command.status == 0
        for _ in range(_RETRIES if caller.name in self.scenario.retry else 0):
            succeeded = succeeded or not await self.act(caller.name, self.quiet)
        return ActionResult(caller.name, succeeded)


class _Caller:
    """A running action. It is killed when ``stack`` closes."""

    def __init__(self, job: Job, name: str, stack: ExitStack) -> None:
        self.name = name
        self._application = job.application
        self._application.traffic.note(name, "starts")
        self.command: Command = stack.enter_context(job.application.command(job.scenario.actions[name]))
        self._has_ended = False

    def has_ended(self) -> bool:
        """Return whether the action has ended or is stuck, and record that the first time."""
        if not self._has_ended:
            status = self.command.status
            if status is not None or self._application.is_at_rest(_CALLER_TIMEOUT):
                self._has_ended = True
                self._application.traffic.note(self.name, {0: "succeeds", None: "times out"}.get(status, "fails"))
        return self._has_ended
