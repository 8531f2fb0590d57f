"""Checks that an application works again by itself after one of its requests has failed.

An error may end a worker's thread, while its process lives on. The data of that run can still be right, or a restart
can repair it. But in production, nothing restarts a live process, so no later job would run.

The search therefore sends the action once more, to the same processes. It restores the seed first, because an
idempotent action would otherwise do nothing.
"""

import hashlib
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from quorate.explore.application.events import Event, Role
from quorate.explore.application.workload import Later
from quorate.explore.common import waits
from quorate.explore.common.language import tr
from quorate.explore.explain.causes import Anomaly, Cause
from quorate.explore.explain.findings import ExperimentOutcome, Verdict
from quorate.explore.run.experiment import Experiment
from quorate.explore.run.oracle import Oracle
from quorate.explore.run.runner import Runner

_BACKOFF_STEPS: Final = (waits.TIMER_STEP,) * round(waits.SLOW_TIMER / waits.TIMER_STEP) + (60.0,) * 14
"""The steps by which the clocks advance while a worker may be backing off. They add up to 15 minutes."""


def applies_to(experiment: Experiment, runner: Runner) -> bool:
    """Return whether the experiment makes a request fail in an application with background work, or moves a server.

    The other faults end with new processes, and so does the work of a timer, which needs a later clock.
    """
    is_timer = isinstance(experiment.schedule[-1], Later)
    may_end_worker = experiment.kind.injection.failure is not None and not runner.case.is_synchronous
    return (may_end_worker or experiment.kind.fails_over) and not is_timer


async def find_stall(
    runner: Runner, oracle: Oracle, experiment: Experiment, outcome: ExperimentOutcome
) -> ExperimentOutcome | None:
    """Repeat the action of the experiment that has just run. If its work is not done, return ``outcome`` as wrong."""
    action, events = str(experiment.schedule[-1]), list(runner.latest_run.trace.events)
    # A pool may hand out the broken connection again, and a circuit breaker may stay open for a minute.
    for delay in 0.0, runner.deployment.timer_wait, waits.SLOW_TIMER:
        await runner.deployment.wait_at_most(delay)
        run = await runner.begin(keeps_failover=True)
        caller = await run.act(action)
        if not caller.failure:
            await _wait_for_work(runner, action)
            break
    if run.has_had(runner.case.effects(action)):
        return None
    # As in a race, nothing has failed in this run, so an error response is wrong too.
    checker = replace(oracle.checker(runner, experiment), is_race=True)
    difference = checker.compare(await runner.observe([caller.result])).difference
    if difference is None:
        return None
    runner.replace_processes()
    repetition = Event(tr("the search"), "", tr("restores the data, and repeats the action"))
    return replace(
        outcome,
        verdict=Verdict.WRONG,
        actions=[caller.result],
        difference=difference,
        cause=_cause(Anomaly.OLD_MASTER if experiment.kind.fails_over else Anomaly.STALL, outcome.app),
        events=[*_with_blamed_fault(events), repetition, *run.trace.events],
        recovery=tr("The search did not restart the apps, because nothing restarts a live process in production."),
    )


async def _wait_for_work(runner: Runner, action: str) -> None:
    """Wait for the usual work of an action, also if the worker first backs off."""
    run, deployment, apps = runner.latest_run, runner.deployment, runner.profile.recovering_apps
    is_done = partial(run.has_had, runner.case.effects(action))
    await run.wait_for_usual_effects(action)
    if is_done():
        return
    if runner.uses_fast_clock and deployment.moves_running_clocks:
        deployment.go_ahead()
        runner.replace_processes()
        for step in _BACKOFF_STEPS:
            if not is_done():
                await deployment.fire_timers(apps, step)
        await deployment.wait_at_most(deployment.timer_wait, is_done)  # A consumer may have to join its group again.
    else:
        await deployment.wait_at_most(waits.SLOW_TIMER, is_done)
    await deployment.wait_until_idle(run.quiet)


def _cause(anomaly: Anomaly, app: str) -> Cause:
    """Return one cause for all statements of an app, because the fix is one handler around its loop."""
    return Cause(anomaly, app, hashlib.sha256(f"{anomaly.name.lower()} {app}".encode()).hexdigest()[:6])


def _with_blamed_fault(events: Sequence[Event]) -> list[Event]:
    return [replace(event, role=Role.FAILURE, is_blamed=True) if event.fault else event for event in events]
