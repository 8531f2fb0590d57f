"""The order of the first fault-free runs: each action alone, a check for late work, restarts, and slow timers.

The scenario's actions and the recorded requests take the same steps. They differ only in where their seeds come from.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

from quorate.errors import QuorateError
from quorate.explore.application.apps import ApplicationError
from quorate.explore.application.events import ANY_APP
from quorate.explore.application.idle import now
from quorate.explore.application.workload import AppTraits, Later, Workload
from quorate.explore.common.tasks import together
from quorate.explore.judge.noise import is_named
from quorate.explore.learn import alone, heartbeats, restarts, timers
from quorate.explore.learn.alone import Alone, Attempt
from quorate.explore.run.case import Profile
from quorate.explore.run.examination import RUN_ERRORS
from quorate.explore.run.runner import Runner
from quorate.explore.services import SERVICES

Candidates = Callable[[], Mapping[str, Iterable[Attempt]]]
"""Returns, with new oracles, the attempts for each action. The first that works is used."""


class Survey(NamedTuple):
    """The conclusions from the first recordings. The cases of its actions have the final profile."""

    actions: Mapping[str, Alone]
    problems: Mapping[str, QuorateError]
    """For each recorded request that does not work, the reason."""
    apps: Mapping[str, AppTraits]
    profile: Profile
    start: Workload
    """The requests that the apps send whenever they start."""


async def survey(runners: Sequence[Runner], candidates: Candidates, deadline: float) -> Survey:
    """Record the actions in the order given. Once one works, no recorded request begins after ``deadline``.

    Raises:
        QuorateError: One of the scenario's own actions or its check fails, or the data differs between its runs.
    """
    profile, scenario = runners[0].profile, runners[0].scenario
    # Without workers, work after a response is rare. So the search saves time by waiting for it only once, at the end.
    recordings = _Recordings(candidates(), deadline, waits_long=bool(profile.background_apps))
    if any(await together(map(recordings.serve, runners))):
        recordings = _Recordings(candidates(), deadline, waits_long=True)
        await together(map(recordings.serve, runners))
    for name in scenario.actions:
        if name in recordings.problems:
            raise recordings.problems[name]
    actions = {name: recordings.actions[name] for name in recordings.names if name in recordings.actions}
    apps, start = _traits(runners[0]), Workload((), ())
    if actions and profile.recovering_apps:
        profile, start = await _learn_idle_apps(runners, list(actions.values()))
    for name, action in list(actions.items()):
        try:
            alone.require_stable_data(action, scenario.ignore)
        except ApplicationError as error:
            if name in scenario.actions:
                raise
            recordings.problems[name] = error
            del actions[name]
    workloads = heartbeats.assign(runners, {name: action.workload for name, action in actions.items()})
    actions = {name: action._replace(workload=workloads[name]) for name, action in actions.items()}
    return Survey(actions, recordings.problems, apps, profile, start)


class _Recordings:
    """One pass over the actions, which the runners share."""

    def __init__(self, candidates: Mapping[str, Iterable[Attempt]], deadline: float, *, waits_long: bool) -> None:
        self.names = list(candidates)
        self.actions: dict[str, Alone] = {}
        self.problems: dict[str, QuorateError] = {}
        self._waiting = iter(candidates.items())
        self._deadline = deadline
        self._waits_long = waits_long

    async def serve(self, runner: Runner) -> bool:
        """Record actions until none is left. Return whether the short waits may have missed a part of their work."""
        share = []
        for name, attempts in self._waiting:
            for attempt in attempts:
                if attempt.oracle.case.is_recorded and self.actions and now() > self._deadline:
                    break
                share.append(name)
                try:
                    self.actions[name] = await alone.record(runner, attempt, waits_long=self._waits_long)
                except RUN_ERRORS as error:
                    self.problems[name] = error
                else:
                    self.problems.pop(name, None)
                    break
        return bool(share) and not self._waits_long and await self._has_late_work(runner, set(share))

    async def _has_late_work(self, runner: Runner, names: Collection[str]) -> bool:
        """Run each action again and wait. Return whether the number of steps differs from that of its recordings."""
        traffic = runner.deployment.traffic
        expected = traffic.step_count
        for action in [action for name, action in self.actions.items() if name in names]:
            await action.oracle.load(runner)
            await runner.record((action.action,))
            expected += len(action.workload.steps)
        await runner.deployment.wait_at_most(runner.deployment.timer_wait, lambda: traffic.step_count > expected)
        return traffic.step_count != expected


async def _learn_idle_apps(runners: Sequence[Runner], actions: Sequence[Alone]) -> tuple[Profile, Workload]:
    """Learn what restarts and slow timers do. Give the cases their final profile. Also return a start's steps."""
    actions = sorted(actions, key=lambda action: action.oracle.case.is_synchronous)
    runner, lead, writes = runners[0], actions[0].oracle, [action.second for action in actions]
    oracles = list(dict.fromkeys(action.oracle for action in actions))
    # The masks of one case must not reach the others.
    noise = lead.noise if oracles == [lead] else lead.noise.blank()
    await together(map(lead.load, runners))

    # Whatever a restart of the idle apps changes is not the damage of a fault.
    (killed,) = await runner.record((Later(),))
    terminated = await runner.record_graceful_restart()
    lock_tables = runner.deployment.traffic.lock_tables
    noise.process_resources |= {entry.resource for entry in runner.seed if is_named(entry.resource, lock_tables)}
    noise.learn_restart(runner.seed, killed.observation.data, writes)
    noise.learn_restart(killed.observation.data, terminated.data, writes)
    lead.case.profile = lead.case.profile._replace(spared_tables=frozenset(noise.process_resources))
    lead.case.profile = profile = lead.case.profile._replace(restarts=await restarts.learn(runner))
    await timers.learn_housekeeping(runners, noise, writes)

    # Each recorded request would need its own restarts, which take long. They are left out if no idle app ever looks
    # at its data.
    settled = [action for action in actions if action.oracle.case.is_recorded and action.habit.is_synchronous]
    settled = [action for action in settled if not action.workload.footprint.conflicts_with(killed.workload.footprint)]
    watched = await timers.idle_footprint(runner) if settled else None
    unwatched = {
        action.oracle
        for action in settled
        if watched is not None and not action.workload.footprint.conflicts_with(watched)
    }
    for oracle in oracles:
        oracle.case.profile = profile._replace(recovering_apps=frozenset()) if oracle in unwatched else profile
        if oracle.noise is not noise:
            oracle.noise.adopt(noise)
    return profile, killed.workload


def _traits(runner: Runner) -> dict[str, AppTraits]:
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
            replica_polls=frozenset(copy.tap.replica_polls),
        )
    return traits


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
    for service in [name for name in scenario.services if not SERVICES[name].is_directory]:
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
