"""Chooses the experiments, from the requests that the fault-free runs have sent."""

import pkgutil
from collections.abc import Iterable, Mapping, Sequence
from importlib import import_module
from typing import Literal, NamedTuple

from quorate.explore import experiments as kinds
from quorate.explore.application.workload import OCCURRENCES, AppTraits, Later, Step, Workload
from quorate.explore.common.footprints import Footprint
from quorate.explore.experiments.failed_request import LOST_RESPONSE, REFUSAL
from quorate.explore.experiments.kill import KILL_AFTER
from quorate.explore.explain.findings import route_of
from quorate.explore.run.experiment import Experiment, ExperimentKind, Surroundings
from quorate.explore.scenario import Scenario

for _module in pkgutil.iter_modules(kinds.__path__, f"{kinds.__name__}."):
    import_module(_module.name)


def experiments(
    workloads: Sequence[Workload],
    apps: Mapping[str, AppTraits],
    *,
    races: bool,
    scenario: Scenario | None = None,
    has_live_clocks: bool = False,
) -> list[Experiment]:
    """Return the experiments, ordered by the rank of their kinds."""
    actions = [workload for workload in workloads if not workload.is_timer]
    surroundings = Surroundings(apps, actions, races, scenario, has_live_clocks)
    planned: list[Experiment] = []
    for workload in workloads:
        for kind in ExperimentKind.__subclasses__():
            # After a fault, recovery moves the clock, and a job that must not be late would be dropped by that alone.
            if kind.is_race or not workload.is_punctual:
                planned += kind.plan(workload, surroundings)
    early = [experiment for experiment in planned if experiment.step.occurrence <= OCCURRENCES]
    return sorted(early, key=lambda experiment: experiment.kind.rank)


class Subject(NamedTuple):
    """A part of the application. Each part gets its most promising experiment before any part gets a second."""

    kind: Literal["route", "jobs", "claim", "timers", "crash", "error", "loop", "effect"]
    name: str
    """The route or action, the app that runs the jobs or timers, or the point of a write in a worker's loop or of any
    other effect."""


def subjects(experiment: Experiment, polled: Footprint) -> set[Subject]:
    """Return the parts of the application for which an experiment can stand in the first round.

    ``polled`` is the data that the idle apps touch.
    """
    task, step = experiment.schedule[-1], experiment.step
    if experiment.kind is LOST_RESPONSE:
        return {_subject_of(step)}
    if not experiment.kind.is_race:
        # A client's own thread sends an offset commit, so a finding there would have no source line.
        is_in_job = not step.in_request and not step.point.commits_offsets
        if experiment.kind is REFUSAL and is_in_job and not step.is_heartbeat:
            return {Subject("error", step.point.app)}
        return {Subject("crash", step.point.app)} if experiment.kind is KILL_AFTER and is_in_job else set()
    if isinstance(task, Later):
        return {Subject("timers", step.point.app)}
    if not step.in_request:
        # A job's first pause in the polled data lies between looking for the job and taking it.
        is_claim = _is_in_queue(step, polled) and bool(experiment.second_copies) and not experiment.competitor
        return {Subject(kind, step.point.app) for kind in (("jobs", "claim") if is_claim else ("jobs",))}
    return routes(filter(None, [task, experiment.competitor]))


def subjects_of(workload: Workload) -> set[Subject]:
    """Return the parts of the application that the experiments of one action can test."""
    workers = {step.point.app for step in workload.effects if not step.in_request}
    return {
        *routes(map(str, workload.schedule)),
        *(Subject(kind, app) for kind in ("jobs", "claim", "crash", "error") for app in workers),
        *map(_subject_of, [*workload.effects, *workload.heartbeats]),
    }


def _subject_of(effect: Step) -> Subject:
    """Tell a heartbeat and the claim of a job from the other effects, of which there may be hundreds."""
    return Subject("loop" if effect.is_heartbeat or effect.is_poll else "effect", str(effect.point))


def _is_in_queue(step: Step, polled: Footprint) -> bool:
    return not step.in_request and step.footprint.shares_data_with(polled)


def routes(actions: Iterable[str]) -> set[Subject]:
    return {Subject("route", route_of(action)) for action in actions}


def priority(experiment: Experiment, polled: Footprint) -> tuple[int, bool, bool, int, bool]:
    """Return the key by which experiments are sorted. ``polled`` is the data that the idle apps touch."""
    step = experiment.step
    needs_restarts = isinstance(experiment.schedule[-1], Later)
    # A worker's requests to the data that it polls usually come from its queue library, which is better tested than the
    # application's own code.
    disturbs_queue = _is_in_queue(step, polled) and (experiment.kind.is_race or experiment.kind is REFUSAL)
    # A race between two different actions is easier to understand than a race of an action with itself. It runs first,
    # so that the report shows it.
    is_with_itself = experiment.competitor in experiment.schedule
    return experiment.kind.rank, needs_restarts, disturbs_queue, step.occurrence, is_with_itself
