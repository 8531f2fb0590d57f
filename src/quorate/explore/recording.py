"""The runs without a fault. They show which data is allowed, where faults can hit, and how long the apps sleep."""

from collections.abc import Mapping, Sequence
from functools import partial
from itertools import chain, cycle, islice, product
from typing import Final, NamedTuple

from quorate.explore import plan
from quorate.explore.data import DataEntry
from quorate.explore.findings import ActionResult
from quorate.explore.job import QUIET_MIN, TIMER_WAIT, Job
from quorate.explore.pool import share, together
from quorate.explore.processes import ApplicationError
from quorate.explore.scenario import Scenario
from quorate.explore.traffic import Run
from quorate.explore.verdict import DataChecker, Observation

_MARGIN: Final = 1.25
"""The factor by which a sleep may be longer than the one that was measured."""
_WOKEN_WITHIN: Final = 0.1
"""If work always goes on within this part of a poll's interval, something else wakes the app, such as NOTIFY."""
_VARIABLES: Final = {
    "postgres": "DATABASE_URL",
    "kafka": "KAFKA_BOOTSTRAP_SERVERS",
    "redis": "REDIS_URL",
    "zookeeper": "ZOOKEEPER_HOSTS",
    "consul": "CONSUL_HTTP_ADDR",
}


class Recording(NamedTuple):
    """A serial run."""

    actions: tuple[str, ...]
    run: Run
    observation: Observation
    job: Job


class Baseline(NamedTuple):
    """The conclusions from the recordings."""

    checker: DataChecker
    experiments: list[plan.Experiment]
    notes: list[str]


async def record(scenario: Scenario, jobs: Sequence[Job]) -> Baseline:
    """Record the idle application, each action twice, and each pair. This also sets ``quiet`` in the jobs.

    Raises:
        QuorateError: An action or the check fails, the apps bypass the proxies, or the data differs between runs.
    """
    # Every job records, so that no fault meets an application's first request, which fills its caches and pools.
    singles = [(name,) for name in islice(cycle(scenario.actions), max(len(jobs), len(scenario.actions)))]
    firsts = await share(jobs, singles, partial(_record, quiet=scenario.quiet or TIMER_WAIT, expected={}))
    _require_traffic(scenario, jobs)
    quiet = scenario.quiet or _measured_quiet(jobs[0], firsts)
    rivals = list(scenario.actions) if scenario.races else []
    expected = {} if scenario.quiet else {one.actions[0]: _effects(one.run.steps) for one in firsts}
    recordings = list(firsts)
    others = iter([*product(rivals, repeat=2), ()])

    async def go_on(job: Job) -> None:
        # Two jobs can generate the same ids, so only a job's own repetition shows which values follow from an id.
        for actions in chain((one.actions for one in firsts if one.job is job), others):
            recordings.append(await _record(job, actions, quiet, expected))

    await together(go_on(job) for job in jobs)
    for job in jobs:
        job.longest_sleep = scenario.quiet or _measured_quiet(job, recordings)
        job.quiet = scenario.quiet or _measured_quiet(job, recordings[len(firsts) :], _WOKEN_WITHIN)
    restart = await _record_restart(jobs[0])
    checker = DataChecker(
        jobs[0].seed, [one.observation for one in recordings], scenario.ignore, scenario.accept, restart
    )
    for job in jobs:
        job.is_registration = checker.is_registration

    steps = {name: plan.without_final_reads(_common_steps(name, recordings)) for name in scenario.actions}
    if not any(steps.values()):
        raise ApplicationError(
            "no action made an app write anything, so there is nothing to give a fault to. Actions get no faults: "
            "the code to search belongs under [apps]. If an app sleeps before it works, set quiet to that time"
        )
    # Kafka gives a partition to one consumer, so a second one would only wait.
    application = jobs[0].application
    workers = [
        name for name in application.seconds if scenario.races and not application.instances[name].tap.is_consumer
    ]
    notes = [f"The action {name} made no app write, so it got no fault." for name in steps if not steps[name]]
    writers = {step.point.process for some in steps.values() for step in some}
    notes += [
        f"The app {name} wrote nothing, so it got no fault." for name in application.instances if name not in writers
    ]
    return Baseline(checker, plan.experiments(steps, rivals, workers), [*notes, *checker.notes])


async def _record(
    job: Job, actions: tuple[str, ...], quiet: float, expected: Mapping[str, set[plan.Point]]
) -> Recording:
    """Run actions one after another. ``expected`` has the effects that each had alone, where that is known."""
    run = await job.begin()
    results: list[ActionResult] = []
    for name in actions:
        start = len(run.steps)
        failure = await job.act(name, quiet)
        effects = _effects(run.steps[start:])
        had_nothing_to_do = results and not effects
        if not had_nothing_to_do and not effects.issuperset(expected.get(name, ())):
            await job.linger(TIMER_WAIT)  # An app may sleep longer than it did at first.
        if failure and not results:
            raise ApplicationError(job.with_apps(f"each action must succeed alone and without a fault, but {failure}"))
        results.append(ActionResult(name, not failure))
    await job.application.rest(quiet)
    observation = await job.observe(results)
    if failure := await job.check():
        raise ApplicationError(f"after {' and '.join(actions) or 'the set-up'}, without any fault, {failure}")
    return Recording(actions, run, observation, job)


def _effects(steps: Sequence[plan.Step]) -> set[plan.Point]:
    return {step.point for step in steps if step.is_effect and step.point.operation != "OffsetCommit"}


async def _record_restart(job: Job) -> tuple[Sequence[DataEntry], Sequence[DataEntry]]:
    """Return the data before and after a restart of the idle apps. No fault is to blame for the difference."""
    await job.begin()
    before = await job.servers.read()
    await job.restart(0)
    await job.application.rest(job.quiet)
    return before, await job.servers.read()


def _require_traffic(scenario: Scenario, jobs: Sequence[Job]) -> None:
    """Raise ApplicationError if a service or a worker has no requests, because its faults would silently be missing."""
    used: dict[str, set[str]] = {app.name: set() for app in scenario.apps}
    for job in jobs:
        for name, instance in job.application.instances.items():
            used[name] |= instance.tap.services
    for service in scenario.services:
        if not any(service in services for services in used.values()):
            problem = (
                f"no app sent a request to {service} through the search's proxy. Make the apps read "
                f"${_VARIABLES[service]}, pass it on under [env], or remove {service} from services"
            )
            raise ApplicationError(jobs[0].with_apps(problem))
    for app in scenario.apps:
        if not app.is_server and not used[app.name]:
            variables = ", ".join(f"${_VARIABLES[service]}" for service in jobs[0].servers.addresses)
            problem = f"apps.{app.name} sent no request through the search's proxy, expected it to use {variables}"
            raise ApplicationError(jobs[0].with_apps(problem))


def _measured_quiet(job: Job, recordings: Sequence[Recording], woken_within: float = 0.0) -> float:
    """Return a silence that is longer than the sleeps amid the work. A recording shows only a part of a poller's."""
    sleeps = [0.0]
    for recording in recordings:
        for process, pause in recording.run.pauses.items():
            interval = job.poll_interval(process)
            sleeps.append(pause if pause < interval * woken_within else max(pause, interval))
    return QUIET_MIN + _MARGIN * max(sleeps)


def _common_steps(action: str, recordings: Sequence[Recording]) -> list[plan.Step]:
    """Return the steps that one job's recordings of an action share. The others come from timers or a first use."""
    first, *others = (one for one in recordings if one.actions == (action,))
    second = next(one for one in others if one.job is first.job)
    repeated = {(step.point, step.occurrence) for step in second.run.steps}
    # Only the first recording waits for a consumer's timer.
    repeated |= {(step.point, 1) for step in first.run.steps if step.point.operation == "OffsetCommit"}
    return [step for step in first.run.steps if (step.point, step.occurrence) in repeated]
