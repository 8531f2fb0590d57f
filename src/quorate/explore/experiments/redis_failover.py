"""A Redis failover loses the writes that the master has acknowledged, and that no replica has.

Nothing is imitated. The replicas stall just before a write, so WAIT cannot confirm it, and the sentinels then promote
one of them. That happens either after the task, which an action then follows, or while the task may hold a lock.
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Final

from quorate.explore.application.traffic import PAUSE, Injection, Target
from quorate.explore.application.workload import OCCURRENCES, Step, Workload
from quorate.explore.common import waits
from quorate.explore.common.language import tr
from quorate.explore.experiments.race import compete
from quorate.explore.explain.causes import Anomaly, Assumption
from quorate.explore.run.experiment import Experiment, ExperimentKind, Surroundings
from quorate.explore.run.run import Caller, Run

_RECONNECTION: Final = 2.0
"""The seconds that clients get to find the new master. Redisson asks the sentinels once a second."""


@dataclass(frozen=True)
class RedisFailover(ExperimentKind):
    """Loses a write, and all later writes until the failover."""

    paused: Step | None = None
    """The later effect before which the master fails. By default, it fails after the task."""

    fails_over = True

    @classmethod
    def plan(cls, workload: Workload, surroundings: Surroundings) -> Iterator[Experiment]:
        for step in workload.effects:
            if step.point.service == "redis" and step.may_be_lost and step.footprint.writes:
                lost = Assumption(Anomaly.LOST_REDIS_WRITE, step.point.resources.partition(" ")[0] or "Redis")
                experiment = Experiment(workload.schedule, REDIS_FAILOVER, step, assumption=lost)
                others = [] if workload.is_timer else surroundings.competitors
                users = [str(other.schedule[-1]) for other in others if other.footprint.conflicts_with(step.footprint)]
                yield from (experiment._replace(competitor=action) for action in users or [""])
                if surroundings.allows_races:
                    yield from _while_held(experiment, workload, surroundings)

    async def perform(self, experiment: Experiment, run: Run) -> str | None:
        deployment, trace, lost = run.deployment, run.trace, run.trace.hit
        has_replicas = await deployment.servers.stall_redis_replicas()
        trace.target = Target(self.paused, PAUSE, at_response=False) if self.paused and has_replicas else None
        run.traffic.release()
        if not has_replicas:
            return "a failover needs Redis 6.2 with CONFIG, and sentinels that monitor one master with a replica"
        # The limit is for a task that waits for the replicas until the master has failed.
        await deployment.wait_at_most(
            waits.RESPONSE_WAIT,
            lambda: trace.hit is not lost or (run.have_callers_ended() and deployment.is_idle(run.settle_time)),
        )
        trace.target = None
        await deployment.servers.fail_over_redis()
        run.traffic.note("redis", tr("fails over to a replica that lacks the latest writes"))
        await deployment.wait_at_most(_RECONNECTION)
        if trace.hit is not lost:
            untested_reason = await (_contend if experiment.competitor else compete)(experiment, run)
            run.resume()
            return untested_reason
        await deployment.wait_until(run.have_callers_ended)
        if experiment.competitor:
            await _go_on(experiment.competitor, run)
        return None


def _while_held(experiment: Experiment, workload: Workload, surroundings: Surroundings) -> Iterator[Experiment]:
    """Yield a failover before each effect between a write and the task's next one to that key, such as an unlock."""
    step = experiment.step
    app = surroundings.apps[step.point.app]
    later = [each for each in workload.effects[workload.effects.index(step) + 1 :] if each.point.app == step.point.app]
    keys = step.point.names
    end = next((index for index, each in enumerate(later) if each.may_be_lost and each.point.names & keys), 0)
    copies = (step.point.app,) if app.has_second_copy else ()
    competitor = str(workload.schedule[-1]) if step.in_request else ""
    for paused in later[:end] if copies or competitor else ():
        if paused.occurrence <= OCCURRENCES and not paused.is_poll:
            kind = replace(REDIS_FAILOVER, key=f"REDIS_FAILOVER {(*paused.point, paused.occurrence)}", paused=paused)
            yield experiment._replace(
                kind=kind, competitor=competitor, second_copies=copies, contested=workload.footprint
            )


async def _contend(experiment: Experiment, run: Run) -> str | None:
    """Let the competitor run during the pause. That proves nothing unless it gets through to the new master."""
    deployment = run.deployment

    def has_reached_master() -> bool:
        holder = run.trace.hit.tap if run.trace.hit and experiment.second_copies else None  # It may renew its lock.
        calls = [call for call in run.trace.after_hit if call.point.service == "redis" and call.tap is not holder]
        return any(call.footprint and call.operation.outcome and not call.operation.outcome.error for call in calls)

    async def attempt() -> str | None:
        count, untested_reason = len(run.callers), await compete(experiment, run)
        if len(run.callers) == count:
            return untested_reason
        caller = run.callers[-1]  # Its client may sleep between attempts, which looks like a block.
        await deployment.wait_at_most(waits.RESPONSE_WAIT, lambda: has_reached_master() or caller.has_ended())
        await deployment.wait_at_most(waits.PAUSE_MAX, caller.has_ended)
        return None if has_reached_master() else untested_reason or f"{caller.name} did not reach the new master"

    untested_reason = await attempt()
    if untested_reason and run.callers[1:] and _has_failed_in_vain(run.callers[-1], run):
        run.callers.pop()
        await deployment.wait_at_most(_RECONNECTION)
        return await attempt()
    return untested_reason


def _has_failed_in_vain(caller: Caller, run: Run) -> bool:
    """Return whether an action has failed without any effect, as on a connection to the old master."""
    has_effect = any(step.is_effect for step in run.trace.steps[caller.first_step :])
    return caller.has_ended() and not (has_effect or caller.result.succeeded or 0 < caller.result.status < 500)


async def _go_on(action: str, run: Run) -> None:
    """Run the next action. Attempts that fail in vain are left out."""
    for delay in run.deployment.timer_wait, waits.SLOW_TIMER, 0.0:
        caller = run.call(action)
        await run.deployment.wait_until(caller.has_ended)
        if not delay or not _has_failed_in_vain(caller, run):
            return
        run.callers.remove(caller)
        await run.deployment.wait_at_most(delay)


REDIS_FAILOVER: Final = RedisFailover(
    "REDIS_FAILOVER", "Redis failover", rank=35, injection=Injection("acknowledged, but not replicated")
)
