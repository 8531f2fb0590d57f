"""The first fault-free runs. They show which requests each action sends, and how long the apps sleep."""

import json
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from quorate.explore.application.apps import ApplicationError
from quorate.explore.application.deployment import SecondCopyError
from quorate.explore.application.events import ANY_APP
from quorate.explore.application.workload import AppTraits, Later, Workload, effects_of
from quorate.explore.common import waits
from quorate.explore.common.tasks import together
from quorate.explore.judge.noise import Writes
from quorate.explore.learn import caches, heartbeats
from quorate.explore.run.case import LateWorkError
from quorate.explore.run.oracle import Oracle
from quorate.explore.run.runner import Recording, Runner
from quorate.explore.services import SERVICES


class Survey(NamedTuple):
    """The conclusions from the first recordings."""

    workloads: Sequence[Workload]
    apps: Mapping[str, AppTraits]
    writes: Sequence[Writes]
    start: Workload
    """The requests that the apps send whenever they start."""


class Repetition(NamedTuple):
    """Two runs of an action on one runner."""

    runner: Runner
    first: Recording
    second: Recording


async def survey(runners: Sequence[Runner], oracle: Oracle) -> Survey:
    """Record each action twice, and a restart of the idle apps. This also completes the profile of the oracle's case.

    Raises:
        ApplicationError: An action or the check fails, or the data differs between runs.
    """
    scenario, profile = runners[0].scenario, oracle.case.profile
    actions = list(scenario.actions)
    # For a synchronous application, the first runner runs all actions, because that runner later checks that none of
    # them starts background work.
    recorders = runners[:1] if profile.is_synchronous else runners
    restarts: list[Writes] = []
    start = Workload((), ())

    async def record_share(runner: Runner) -> list[Repetition]:
        nonlocal start
        share = actions[recorders.index(runner) :: len(recorders)] if runner in recorders else []
        repetitions = [
            await record_twice(
                runner, action, oracle, partial(_require_success, runner), waits_long=not profile.is_synchronous
            )
            for action in share
        ]
        # Restarts are recorded last. New processes may register themselves in the data, and these entries would
        # otherwise be attributed to the actions.
        if runner is runners[-1] and profile.recovering_apps:
            if share:
                await runner.watch_for_late_work()  # Watch first, because a restart would cancel delayed work.
            start = await record_restarts(runner, restarts)
        elif not share and profile.is_synchronous:
            # This runner has nothing to record, so it uses the time to start its second copies.
            await runner.record((actions[0],), first_entrance=1)
        return repetitions

    repetitions = [repetition for share in await together(map(record_share, runners)) for repetition in share]
    writes = [Writes(runner.seed, second.observation.data) for runner, _, second in repetitions]
    for restart in restarts:
        oracle.noise.learn_restart(*restart, writes)
    oracle.case.profile = replace(oracle.case.profile, spared_tables=frozenset(oracle.noise.process_resources))
    for repetition in repetitions:
        require_stable_data(repetition, oracle)

    workloads = [common_steps(first.workload, second.workload) for _, first, second in repetitions]
    if profile.is_synchronous and any(workload.irregular for workload in workloads):
        raise LateWorkError  # The late work of one action may have run during the request of another.
    workloads.sort(key=lambda workload: actions.index(str(workload.schedule[0])))
    return Survey(workloads, traits(runners[0]), writes, start)


async def record_twice(
    runner: Runner, action: str, oracle: Oracle, require_success: Callable[[Recording], None], *, waits_long: bool
) -> Repetition:
    """Record an action twice, and once on the second copies. Raises ApplicationError if it does not always work."""
    scenario, case = runner.scenario, oracle.case

    async def record(silence: float) -> Recording:
        (recording,) = await runner.record((action,), silence=silence, learns_sleeps=False)
        require_success(recording)
        failure = await runner.check()
        if failure:
            raise ApplicationError(f"after {action}, without any fault, {failure}")
        return recording

    first_silence = (scenario.quiet or waits.TIMER_WAIT) if waits_long else 0.0
    first, second, silence = await _record_without_heartbeats(runner, action, oracle, record, first_silence)
    effects = case.profile.effects[action]
    oracle.add(runner, first)
    oracle.add(runner, second)

    if runner.standing_copies:
        # Check that the action works on the second copy. If it did nothing there, for example because its login is
        # rejected, every race would pass.
        (other,) = await runner.record((action,), first_entrance=1, silence=silence)
        if other.failure or effects.keys() - effects_of(other.workload.steps).keys():
            problem = other.failure or f"{action} does not cause the same writes there"
            raise SecondCopyError(runner.standing_copies[0], f"does not work like the first: {problem}")
        oracle.add(runner, other)
    await caches.learn(runner, oracle, second)
    return Repetition(runner, first, second)


async def _record_without_heartbeats(
    runner: Runner, action: str, oracle: Oracle, record: Callable[[float], Awaitable[Recording]], first_silence: float
) -> tuple[Recording, Recording, float]:
    """Return two recordings, and the silence that has ended the second. Add their sleeps to the case's profile."""
    case, clock = runner.case, runner.deployment.clock
    while True:
        started_at = clock.now
        first, first_trace = await record(first_silence), runner.latest_run.trace
        case.profile = case.profile.with_effects(action, effects_of(first.workload.steps))
        longest_sleep = runner.with_sleeps(action, first_trace, is_first_use=True).longest_sleep
        # A longer silence than the first might never come, because a heartbeat could interrupt it every time.
        silence = 0.0 if case.profile.is_synchronous else min(longest_sleep, first_silence or longest_sleep)
        second, second_trace = await record(silence), runner.latest_run.trace
        traces = [first_trace, second_trace]
        if oracle.noise.apply(first.observation.data).total() != oracle.noise.apply(second.observation.data).total():
            # A process's first job is often slower or different.
            first, first_trace = await record(first_silence), runner.latest_run.trace
            traces.append(first_trace)
        found = await heartbeats.find(runner, first_trace, second_trace, clock.now - started_at)
        if not found:
            break
        # A heartbeat may register its process in the restored seed. Whether a run has that entry depends on chance.
        control = (await runner.observe(())).data
        writes = [Writes(control, recording.observation.data) for recording in (first, second)]
        oracle.noise.learn_restart(runner.seed, control, writes)
        case.profile = replace(case.profile, heartbeats=case.profile.heartbeats | found).with_effects(action, Counter())
    # Learn the sleeps only now, so that no runner takes the interval of a heartbeat for a sleep.
    effects = effects_of(first.workload.steps) & effects_of(second.workload.steps)
    case.profile = case.profile.with_effects(action, effects)
    for trace in traces:
        case.profile = runner.with_sleeps(action, trace, is_first_use=trace is traces[0])
    return first, second, silence


def _require_success(runner: Runner, recording: Recording) -> None:
    if recording.failure:
        problem = f"each action must succeed alone and without a fault, but {recording.failure}"
        raise ApplicationError(runner.deployment.with_outputs(problem))


async def record_restarts(runner: Runner, restarts: list[Writes]) -> Workload:
    """Restart the idle apps with SIGKILL and then with SIGTERM, and return the workload of the first restart.

    The data before and after each restart is appended to ``restarts``. These changes happen at every restart, so they
    must not be reported as the damage of a fault.
    """
    (killed,) = await runner.record((Later(),))
    terminated = await runner.record_graceful_restart()
    restarts += [Writes(runner.seed, killed.observation.data), Writes(killed.observation.data, terminated.data)]
    return killed.workload


def common_steps(first: Workload, second: Workload) -> Workload:
    """Return the steps that both recordings have. The others come from timers or from one-time initialization."""
    repeated = {(step.point, step.occurrence, step.is_effect): step for step in second.steps}
    steps = []
    for step in first.steps:
        # Kafka consumers commit offsets on a timer, and only the first recording waits long enough to see that.
        is_first_offset_commit = step.point.commits_offsets and step.occurrence == 1
        again = repeated.get((step.point, step.occurrence, step.is_effect), step if is_first_offset_commit else None)
        if again:
            steps.append(again._replace(in_request=step.in_request and again.in_request))
    irregular = effects_of([*first.steps, *second.steps]).keys() - effects_of(steps).keys()
    return second._replace(steps=steps, irregular=frozenset(irregular))


def traits(runner: Runner) -> dict[str, AppTraits]:
    traits = {ANY_APP: AppTraits(has_second_copy=False)}
    for name, copy in runner.deployment.first_copies.items():
        app = copy.process.app
        # Kafka gives a partition to one consumer, so a second one would only wait.
        is_plain_consumer = copy.tap.is_consumer and not app.is_web_app
        traits[name] = AppTraits(
            is_web_app=app.is_web_app,
            has_second_copy=not app.one_copy and not is_plain_consumer,
            works_in_background=name in runner.profile.background_apps and not copy.tap.is_consumer,
            handles_sigterm=copy.process.handles_sigterm(),
        )
    return traits


def require_stable_data(repetition: Repetition, oracle: Oracle) -> None:
    runner, *recordings = repetition
    lasting = [[entry for entry in recording.observation.data if entry.ttl is None] for recording in recordings]
    uneven = oracle.noise.uneven(*lasting)
    if uneven:
        (action,) = repetition.first.workload.schedule
        lines = [f"the data differs between two fault-free runs of {action}; expected the same number of entries:"]
        lines += [f"  {resource}: {first}, and then {second}" for resource, (first, second) in uneven.items()]
        lines.append("If the application was still working, raise `quiet`. If this data is only bookkeeping, set:")
        lines.append(f"  ignore = {json.dumps([*runner.scenario.ignore, *uneven], ensure_ascii=False)}")
        raise ApplicationError("\n".join(lines))


def require_traffic(runners: Sequence[Runner]) -> None:
    """Raise ApplicationError if the proxies saw no request to one of the services, or from one of the workers.

    The search could inject no faults there, so a passing result would be misleading.
    """
    scenario = runners[0].scenario
    used: dict[str, set[str]] = {app.name: set() for app in scenario.apps}
    for runner in runners:
        for name, copy in runner.deployment.first_copies.items():
            used[name] |= copy.tap.services
    reached = {service for services in used.values() for service in services} & set(scenario.services)
    # In a private network, an app cannot use another server instead. But it may use SQLite in place of a SQL server.
    may_be_unused = bool(reached) and runners[0].deployment.application.has_private_networks
    for service in scenario.services:
        if service not in reached and (SERVICES[service].is_sql or not may_be_unused):
            problem = (
                f"no app sent a request to {service} through the search's proxy. Under [env], set the variable that "
                f"selects it or pass on ${SERVICES[service].variable}, or else remove {service} from services"
            )
            raise ApplicationError(runners[0].deployment.with_outputs(problem))
    for app in scenario.apps:
        if not app.is_web_app and not used[app.name]:
            variables = " or ".join(f"${SERVICES[service].variable}" for service in scenario.services or SERVICES)
            problem = f"apps.{app.name} sent no request through the search's proxy, expected it to use {variables}"
            raise ApplicationError(runners[0].deployment.with_outputs(problem))
