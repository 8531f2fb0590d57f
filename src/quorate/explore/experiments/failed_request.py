"""A request fails: either its response is lost after the server has executed it, or the server refuses it."""

from collections.abc import Iterator
from typing import Final

from quorate.explore.application.traffic import Injection
from quorate.explore.application.workload import Workload
from quorate.explore.common import waits
from quorate.explore.experiments.kill import KILL_AFTER, KILL_BEFORE
from quorate.explore.run.experiment import Experiment, ExperimentKind, Surroundings
from quorate.explore.run.run import Run
from quorate.faults import kinds


class FailedRequest(ExperimentKind):
    """Makes one effect or one heartbeat fail, and waits for the application's retries."""

    @classmethod
    def plan(cls, workload: Workload, surroundings: Surroundings) -> Iterator[Experiment]:
        for step in (*workload.effects, *workload.heartbeats):
            yield Experiment(workload.schedule, LOST_RESPONSE, step)
            if not step.is_poll:
                yield Experiment(workload.schedule, REFUSAL, step)

    async def wait_for_consequences(self, experiment: Experiment, run: Run, *, has_failed: bool) -> None:
        await wait_for_retries(experiment, run, has_failed=has_failed)


async def wait_for_retries(experiment: Experiment, run: Run, *, has_failed: bool) -> None:
    """Wait for the application's reaction to a request that has failed."""
    assert run.trace.hit is not None
    deployment, sender = run.deployment, run.trace.hit.tap.name

    def has_reacted() -> bool:
        return not next(event for event in reversed(run.trace.events) if event.sender == sender).fault

    # If the process has neither reacted to the error nor reported it to the caller, it may be waiting to retry.
    if not has_failed and not deployment.scenario.quiet and not experiment.step.point.commits_offsets:
        await deployment.wait_at_most(waits.TIMER_WAIT, has_reacted)
    await deployment.wait_until_idle(run.settle_time + waits.BACKOFF)


LOST_RESPONSE: Final = FailedRequest(
    "LOST_RESPONSE",
    "lost response",
    rank=10,
    injection=Injection("response lost", lambda _: kinds.DropResponse()),
    at_response=True,
    equivalent_kill=KILL_AFTER,
)
REFUSAL: Final = FailedRequest(
    "ERROR", "refusal", rank=20, injection=Injection("refused", kinds.failure_for), equivalent_kill=KILL_BEFORE
)
