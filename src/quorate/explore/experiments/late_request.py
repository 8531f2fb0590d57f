"""A call between two apps is delayed until its caller has given up, and has retried or compensated it."""

from collections.abc import Iterator
from dataclasses import replace
from itertools import takewhile
from typing import Final

from quorate.explore.application.events import Role
from quorate.explore.application.traffic import Injection
from quorate.explore.application.workload import Workload
from quorate.explore.common import waits
from quorate.explore.explain.causes import Anomaly, Assumption
from quorate.explore.run.experiment import Experiment, ExperimentKind, Surroundings
from quorate.explore.run.run import Run
from quorate.faults import kinds


class LateRequest(ExperimentKind):
    """Delivers a call although its client has gone, as a proxy or the queue of a busy server does."""

    lets_time_pass = True

    @classmethod
    def plan(cls, workload: Workload, surroundings: Surroundings) -> Iterator[Experiment]:
        for index, step in enumerate(workload.steps):
            # A step is recorded at its response, so the called app's steps precede it. So may a parallel call.
            earlier = reversed(workload.steps[:index] if step.point.service == "http" and not step.is_poll else ())
            stored = (other for other in earlier if other.point.service != "http" or other.point.app != step.point.app)
            meanwhile = takewhile(lambda other: other.point.app != step.point.app, stored)  # noqa: B023
            if any(other.is_effect and surroundings.apps[other.point.app].is_web_app for other in meanwhile):
                call = f"{step.point.operation} {step.point.resources}"
                late = Experiment(
                    workload.schedule, LATE_REQUEST, step, assumption=Assumption(Anomaly.LATE_REQUEST, call)
                )
                yield late
                if any(app.works_in_background for app in surroundings.apps.values()):
                    yield late._replace(kind=AFTER_SWEEPER)

    async def perform(self, experiment: Experiment, run: Run) -> None:
        deployment, hit = run.deployment, run.trace.hit
        assert hit is not None

        def has_responded() -> bool:
            return experiment.step.in_request and not run.traffic.has_open_request()

        def has_given_up() -> bool:
            own = [call for call in run.trace.after_hit if call.tap is hit.tap and not call.is_empty_poll]
            return has_responded() or any(call.operation.is_effect for call in own)

        await deployment.wait_at_most(waits.SLOW_TIMER, has_given_up)
        if has_given_up():
            await deployment.wait_at_most(waits.TIMER_WAIT, has_responded)
            if self is AFTER_SWEEPER:
                await deployment.wait_at_most(waits.SLOW_TIMER)
            await run.linger(run.longest_sleep + waits.BACKOFF)
        run.resume()
        run.blame(hit.operation, Role.LATE_CALL)


LATE_REQUEST: Final = LateRequest(
    "LATE_REQUEST", "late request", rank=34, injection=Injection("paused", hold=kinds.Delay)
)
AFTER_SWEEPER: Final = replace(LATE_REQUEST, key="LATE_REQUEST after a sweeper")
"""Waits a minute longer, because a worker may do the compensation."""
