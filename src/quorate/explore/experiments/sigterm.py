"""SIGTERM asks a process to stop in the middle of its work, as a deployment of a new version does."""

from collections.abc import Hashable, Iterator
from typing import Final

from quorate.explore.application.workload import Workload
from quorate.explore.run.experiment import Experiment, ExperimentKind, Surroundings
from quorate.explore.run.run import Run


class Sigterm(ExperimentKind):
    """Sends SIGTERM to the sender while its request is paused, and restarts it once it has ended."""

    @classmethod
    def plan(cls, workload: Workload, surroundings: Surroundings) -> Iterator[Experiment]:
        last_effects = {step.point.app: step for step in workload.effects}
        for step in workload.effects:
            # On SIGTERM, a web app either finishes its open requests or drops them. One experiment at the last effect
            # is enough to show which.
            is_needed = not step.in_request or step is last_effects[step.point.app]
            if is_needed and surroundings.apps[step.point.app].handles_sigterm:
                yield Experiment(workload.schedule, SIGTERM, step)

    def shared_property(self, experiment: Experiment) -> Hashable | None:
        # An app that finishes one open request finishes the others too, unless it closes their clients too early.
        point = experiment.step.point
        return (self, point.app, point.service) if experiment.step.in_request else None

    async def perform(self, experiment: Experiment, run: Run) -> None:
        await run.terminate(run.senders())


SIGTERM: Final = Sigterm("SIGTERM", "SIGTERM", rank=60)
