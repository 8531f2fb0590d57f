"""A read fails. The application may fail too, or read again, but it must not act as if there were no data.

In SQL, the read fails as a cancelled query. The first reads of data that a request writes also fail when the request is
repeated. If a Redis client repeats the read at once, it fails again. These experiments run last.
"""

from collections.abc import Iterator
from itertools import takewhile
from typing import Final

from quorate.explore.application.events import Role
from quorate.explore.application.traffic import Call, Injection, Target
from quorate.explore.application.workload import Step, Workload
from quorate.explore.common.footprints import Footprint, stable_name
from quorate.explore.experiments.failed_request import wait_for_retries
from quorate.explore.explain.causes import Anomaly, Assumption
from quorate.explore.run.experiment import Experiment, ExperimentKind, Surroundings
from quorate.explore.run.run import Run
from quorate.faults import kinds
from quorate.faults.policy import Exchange, Fault

_TIMEOUTS: Final = {"postgres": "query_canceled", "mysql": "query_interrupted"}
"""The errors of a query that has taken too long. Unlike a closed connection, they leave a pool as it was."""


class FailedRead(ExperimentKind):
    """Makes a read fail, if its result may decide what its app or its request writes."""

    comes_last = True

    @classmethod
    def plan(cls, workload: Workload, surroundings: Surroundings) -> Iterator[Experiment]:
        for index, step in enumerate(workload.steps):
            # A service that only reads may decide what its caller writes.
            precedes_write = any(
                later.point.app == step.point.app or (step.in_request and later.in_request)
                for later in workload.steps[index:]
                if later.is_effect
            )
            # If an action writes nothing, one of its reads may be the reason.
            if _is_read(step) and (precedes_write or not workload.effects):
                yield Experiment(workload.schedule, FAILED_READ, step)
        for check in () if workload.is_timer else _checks_for_own_write(workload):
            yield Experiment((*workload.schedule, workload.schedule[-1]), FAILED_READ, check)

    async def prepare(self, experiment: Experiment, run: Run) -> Target:
        def fail_again(call: Call, exchange: Exchange) -> Fault | None:
            """Let Redis be busy if a client repeats the read at once. Most do, so the app would never see an error."""
            hit = run.trace.hit
            if hit is None or call is hit or call.tap is not hit.tap or not call.footprint:
                return None
            run.trace.on_request = None
            is_repeated = call.point == hit.point and exchange.service == "redis"
            return _error(exchange, "BUSY") if is_repeated else None

        run.trace.on_request = fail_again
        return experiment.target

    async def wait_for_consequences(self, experiment: Experiment, run: Run, *, has_failed: bool) -> None:
        await wait_for_retries(experiment, run, has_failed=has_failed)
        run.trace.on_request = None
        # An app that has reported the error has assumed nothing. It may still have left its work half done.
        if run.trace.hit and not has_failed:
            point = experiment.step.point
            run.assumption = Assumption(Anomaly.FAILED_READ, stable_name(point.resources) or point.service)
            run.blame(run.trace.hit.operation, Role.FAILED_READ)


def _is_read(step: Step) -> bool:
    is_query = step.point.operation == "SELECT" and bool(step.point.resources)  # It may lock rows, which is a write.
    return (is_query or not step.footprint.writes) and not (step.is_effect or step.is_poll)


def _checks_for_own_write(workload: Workload) -> list[Step]:
    """Return the reads that may tell a repeated request that its work is done. The first time, they find nothing."""
    written = Footprint(writes=workload.footprint.writes)
    conflicting = (step for step in workload.steps if step.footprint.conflicts_with(written))
    return list(takewhile(lambda step: step.in_request and _is_read(step), conflicting)) if workload.effects else []


def _error(exchange: Exchange, name: str) -> Fault:
    can_fail = name and exchange.sender.adapter.can_fail(exchange.request, name)
    return kinds.Error(name) if can_fail else kinds.failure_for(exchange)


FAILED_READ: Final = FailedRead(
    "FAILED_READ",
    "failed read",
    rank=70,
    injection=Injection("refused", lambda exchange: _error(exchange, _TIMEOUTS.get(exchange.service, ""))),
)
