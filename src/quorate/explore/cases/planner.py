"""Plans the experiments of a case, whether its actions come from the scenario or from a recording."""

from collections.abc import Collection, Iterator, Sequence
from functools import partial

from quorate.explore.application.workload import Point, Workload
from quorate.explore.experiments.race import races_between
from quorate.explore.explain.findings import route_of
from quorate.explore.learn.alone import Alone
from quorate.explore.learn.survey import Survey
from quorate.explore.learn.timers import TimerProbe
from quorate.explore.plan import order, reduction
from quorate.explore.requests.kinds import own_steps
from quorate.explore.run.experiment import Experiment
from quorate.explore.scenario import Scenario
from quorate.explore.scheduler import Batch, Source


def workload_of(action: Alone) -> Workload:
    """Return the steps of an action around which experiments are planned."""
    return action.workload._replace(steps=own_steps(action.workload.steps, action.oracle.case.ambient))


class Planner:
    """Turns the actions of a survey into experiments. ``ambient`` has the statements that most requests send."""

    def __init__(
        self,
        scenario: Scenario,
        survey: Survey,
        ambient: Collection[Point],
        *,
        can_pass_time: bool,
        has_live_clocks: bool,
    ) -> None:
        self._has_live_clocks = has_live_clocks and can_pass_time
        self._scenario = scenario
        self._survey = survey
        self._ambient = ambient
        self._can_pass_time = can_pass_time

    def batch(self, actions: Sequence[Alone]) -> Batch:
        """Return the races and the faults of all actions of one case."""
        return Batch(actions[0].oracle, self._experiments(actions, ()))

    def probes(self, actions: Sequence[Alone]) -> list[Source]:
        """Return the sources that look for work which a timer starts after these actions."""
        oracle, writes = actions[0].oracle, [action.second for action in actions]
        if not self._can_pass_time or not oracle.case.profile.recovering_apps:
            return []
        return TimerProbe(oracle, writes, self._survey.start, partial(self._experiments, actions)).sources()

    def _plan(self, workloads: Sequence[Workload]) -> list[Experiment]:
        scenario, apps = self._scenario, self._survey.apps
        return order.experiments(
            workloads, apps, races=scenario.races, scenario=scenario, has_live_clocks=self._has_live_clocks
        )

    def has_experiments(self, first: Workload, second: Workload) -> bool:
        """Return whether two requests may race, or one may follow the other while a replica is behind."""
        if any(self.races(first, second)):
            return True
        has_replica = any(step.replica or step.may_be_lost for step in (*first.steps, *second.steps))
        return has_replica and bool(self.faults_between(first, second, is_recorded_order=False))

    def faults_between(self, first: Workload, second: Workload, *, is_recorded_order: bool) -> list[Experiment]:
        """Return the experiments besides races that need both requests. Only the recorded order can be changed."""
        if not is_recorded_order:
            planned = [each for each in self._plan([first, second]) if not (each.kind.reorders or each.kind.is_race)]
        else:
            planned = [
                each for each in self._plan([first, second]) if each.kind.reorders and each.schedule == first.schedule
            ]
        return [each for each in planned if each.competitor and each.competitor not in each.schedule]

    def _experiments(self, actions: Sequence[Alone], timers: Sequence[Workload]) -> list[Experiment]:
        case, workloads = actions[0].oracle.case, list(map(workload_of, actions))
        planned = self._plan([*workloads, *timers])
        if not case.is_recorded:
            return planned  # A command may send several requests, and retry them, so nothing is known to be needless.
        (action,), (workload,) = actions, workloads
        needless = set(races_between(workload, workload, self._survey.apps)) - set(self.races(workload, workload))
        is_retried = self._scenario.retries(route_of(action.action))
        if case.is_synchronous and not case.profile.recovering_apps and not is_retried:
            needless.update(reduction.needless_kills(planned, workload))
        return [experiment for experiment in planned if experiment not in needless]

    def races(self, first: Workload, second: Workload) -> Iterator[Experiment]:
        """Yield the races lazily, because a large application has thousands of pairs with hundreds of steps each."""
        for race in races_between(first, second, self._survey.apps) if self._scenario.races else ():
            paused, competitor = (first, second) if race.schedule == first.schedule else (second, first)
            is_in_login = all(
                step.point in self._ambient and step.occurrence == 1 and not step.footprint.writes
                for step in paused.steps[: paused.steps.index(race.step) + 1]
            )
            if not is_in_login and reduction.is_needed(race, paused.steps, competitor.footprint):
                yield race
