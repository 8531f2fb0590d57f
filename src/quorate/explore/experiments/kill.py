"""A kill ends a process with SIGKILL just before or after one of its effects, and restarts it.

A start is slow, so the crash of a request is imitated where that gives the same result. While the request is paused,
the committed data is what a crash would leave. The search saves it, lets the request finish, and puts it back.

The crash is real if the request has background work or is retried, or if the scenario has a ``check``, Kafka,
ZooKeeper, Consul or outside servers.
"""

from collections.abc import Iterator
from typing import Final

from quorate.explore.application.idle import TICK
from quorate.explore.application.interface import Copy
from quorate.explore.application.workload import Workload
from quorate.explore.common import waits
from quorate.explore.common.footprints import union
from quorate.explore.common.language import tr
from quorate.explore.explain.findings import route_of
from quorate.explore.run.experiment import Experiment, ExperimentKind, Surroundings
from quorate.explore.run.run import ImitationError, Run
from quorate.explore.services.store import StoreError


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
        if _can_imitate(experiment, run):
            await _imitate(run, victims[0])
            return
        run.has_killed = True
        await deployment.stop(*victims)
        run.trace.pauses.clear()
        for victim in victims:
            run.traffic.note(victim.tap.name, tr("is killed, and restarted"))
        await deployment.start(*victims)


def _can_imitate(experiment: Experiment, run: Run) -> bool:
    """Return whether only the data can matter after the crash, and not the loss of memory or the new start."""
    deployment, app = run.deployment, experiment.step.point.app
    is_called_directly = [other.name for other in deployment.scenario.apps if other.is_web_app] == [app]
    is_retried = deployment.scenario.retries(route_of(str(experiment.schedule[-1])))
    is_alone = not run.trace.has_background_work and run.traffic.pending.keys() <= {run.trace.hit}
    # A check may look at files, which the rest of the request would still write.
    can_rewind = (
        deployment.servers.can_rewind and deployment.application.is_self_contained and not deployment.scenario.check
    )
    is_only_request = experiment.step.in_request and is_called_directly and is_alone and not is_retried
    return run.may_imitate and is_only_request and can_rewind and not run.needs_startup(app)


async def _imitate(run: Run, victim: Copy) -> None:
    """Leave the data and the caller as a crash would. Raises ImitationError if that turns out to be impossible."""
    deployment, trace, (caller,) = run.deployment, run.trace, run.callers
    run.has_imitated_crash = True
    run.traffic.note(victim.tap.name, tr("is killed, and restarted"))
    requests = caller.request_count
    caller.disconnect()
    await deployment.wait_until(lambda: caller.request_count > requests or caller.has_ended())
    has_gone_on = caller.request_count > requests
    events, calls = len(trace.events), len(trace.after_hit)
    try:
        async with deployment.servers.rewinding(run.profile.spared_tables):
            run.traffic.release()
            await deployment.wait_until(caller.has_ended)
            await deployment.wait_until(lambda: not run.traffic.has_open_request() or deployment.is_idle(waits.STALL))
            await deployment.wait_until_idle(run.settle_time)
    except StoreError as error:
        deployment.needs_new_processes = True
        raise ImitationError from error
    if run.traffic.has_open_request():
        deployment.needs_new_processes = True
        raise ImitationError
    if has_gone_on:
        raise ImitationError
    del trace.events[events:], trace.after_hit[calls:]
    if union(trace.written).conflicts_with(run.profile.polled):
        deployment.expect_polls(*(deployment.first_copies[app] for app in run.profile.background_apps))


KILL_BEFORE: Final = Kill("KILL_BEFORE", "kill before the request", rank=40)
KILL_AFTER: Final = Kill("KILL_AFTER", "kill after the request", rank=50, at_response=True)
