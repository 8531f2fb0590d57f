"""A session expiry freezes a process for longer than its sessions last, as a long garbage collection does.

The second copy may take over before the frozen copy continues.
"""

from collections.abc import Iterator
from typing import Final

from quorate.explore.application.workload import Workload
from quorate.explore.common import waits
from quorate.explore.common.language import tr
from quorate.explore.experiments.race import compete
from quorate.explore.run.experiment import Experiment, ExperimentKind, Surroundings
from quorate.explore.run.run import Run


class Expiry(ExperimentKind):
    """Lets another process take over a lock or a partition, while the frozen one still trusts its session."""

    expires_session = True

    @classmethod
    def plan(cls, workload: Workload, surroundings: Surroundings) -> Iterator[Experiment]:
        for step in workload.effects:
            if step.in_session:
                has_successor = surroundings.allows_races and surroundings.apps[step.point.app].has_second_copy
                copies = (step.point.app,) if has_successor else ()
                competitor = str(workload.schedule[-1]) if copies and step.in_request else ""
                yield Experiment(workload.schedule, EXPIRY, step, competitor, copies, workload.footprint)

    async def perform(self, experiment: Experiment, run: Run) -> str | None:
        deployment, senders = run.deployment, run.senders()
        deployment.needs_new_processes = True
        for copy in senders:
            copy.process.freeze()
            await deployment.expire_sessions(copy)
            run.traffic.note(copy.tap.name, tr("freezes, and its sessions expire"))
        untested_reason = await compete(experiment, run) if experiment.second_copies else None
        for copy in senders:
            copy.tap.sent.clear()
            copy.process.thaw()
        run.resume()
        consumers = [copy.tap for copy in senders if copy.tap.is_consumer]
        await deployment.wait_at_most(waits.RESPONSE_WAIT, lambda: all(tap.has_joined for tap in consumers))
        return untested_reason


EXPIRY: Final = Expiry("EXPIRY", "session expiry", rank=30)
