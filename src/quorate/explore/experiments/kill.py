"""A kill ends a process with SIGKILL just before or after one of its effects, and restarts it."""

from collections.abc import Iterator
from typing import Final

from quorate.explore import waits
from quorate.explore.application.idle import TICK
from quorate.explore.experiment import Experiment, ExperimentKind, Surroundings
from quorate.explore.run import Run
from quorate.explore.workload import Workload


class Kill(ExperimentKind):
    """Kills the sender while its request or the response is paused."""

    @classmethod
    def plan(cls, workload: Workload, surroundings: Surroundings) -> Iterator[Experiment]:
        for step in workload.effects:
            yield Experiment(workload.schedule, KILL_AFTER, step)
            if not step.is_poll:
                yield Experiment(workload.schedule, KILL_BEFORE, step)

    async def perform(self, experiment: Experiment, run: Run) -> None:
        deployment, victims = run.deployment, run.senders()
        if not self.at_response:
            # The other threads continue during the pause, and one of them may acknowledge the unfinished work.
            if not experiment.step.point.commits_offsets:
                await run.wait_for_offsets(victims, since=deployment.clock.now + TICK)
            await deployment.wait_until_idle(waits.QUIET_MIN)
        await deployment.stop(*victims)
        run.trace.pauses.clear()
        for victim in victims:
            run.traffic.note(victim.tap.name, "is killed, and restarted")
        await deployment.start(*victims)


KILL_BEFORE: Final = Kill("KILL_BEFORE", "kill before the request", rank=40)
KILL_AFTER: Final = Kill("KILL_AFTER", "kill after the request", rank=50, at_response=True)
