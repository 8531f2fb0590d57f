"""Chooses the experiments, from the requests that the fault-free runs have sent."""

import pkgutil
from collections.abc import Mapping, Sequence
from importlib import import_module

from quorate.explore import experiments as kinds
from quorate.explore.experiment import Experiment, ExperimentKind, Surroundings
from quorate.explore.workload import OCCURRENCES, AppTraits, Later, Workload

for _module in pkgutil.iter_modules(kinds.__path__, f"{kinds.__name__}."):
    import_module(_module.name)


def experiments(workloads: Sequence[Workload], apps: Mapping[str, AppTraits], *, races: bool) -> list[Experiment]:
    """Return the experiments in the order in which to try them."""
    actions = [workload for workload in workloads if not workload.is_timer]
    surroundings = Surroundings(apps, actions, races)
    planned: list[Experiment] = []
    for workload in workloads:
        for kind in ExperimentKind.__subclasses__():
            planned += kind.plan(workload, surroundings)
    return sorted((experiment for experiment in planned if experiment.step.occurrence <= OCCURRENCES), key=priority)


def priority(experiment: Experiment) -> tuple[int, bool, int, bool]:
    """Return the key by which experiments are sorted."""
    needs_restarts = isinstance(experiment.schedule[-1], Later)
    # A race between two different actions is easier to understand than a race of an action with itself. It runs first,
    # so that the report shows it.
    return (
        experiment.kind.rank,
        needs_restarts,
        experiment.step.occurrence,
        experiment.competitor in experiment.schedule,
    )
