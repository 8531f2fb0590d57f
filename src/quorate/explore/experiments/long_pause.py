"""A long pause freezes the holder of a lease before a write, until the lease has ended. Another copy then goes ahead.

A lease is a Redis key with a TTL, a time in a claimed row, or any claim that a worker has left in the data. The
requests only show where one may be held. The data during the pause shows whether there is one, and when it ends.

If several leases are held, all end, and the finding names the shortest. Only a TTL shows for certain when a lease ends,
so five hours pass for any other. A worker that holds a lock also meets a second job.
"""

import math
import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from quorate.explore.application.workload import AppTraits, Step, Workload
from quorate.explore.common import waits
from quorate.explore.common.data import DataEntry, EntryKind
from quorate.explore.common.language import tr
from quorate.explore.experiments.race import compete
from quorate.explore.explain.causes import Anomaly, Assumption
from quorate.explore.explain.findings import stable_resource
from quorate.explore.judge.noise import is_named, stored_times
from quorate.explore.run.experiment import NEEDLESS, Experiment, ExperimentKind, Surroundings
from quorate.explore.run.run import Run

_LEASE_WORD: Final = re.compile("lease|lock|claim|expir|until|deadline|timeout|heartbeat|interval|held|hold|owner")
"""Matches the statements with which a request may claim a row. Any write of a worker may be a claim."""


class _Lease(NamedTuple):
    assumption: Assumption
    is_on_server: bool
    """Whether it is a TTL, which only its server's clock can end."""


class LongPause(ExperimentKind):
    """Lets the lease of a frozen process end. Its timers do not fire, so it neither renews nor times out."""

    lets_time_pass = True

    @classmethod
    def plan(cls, workload: Workload, surroundings: Surroundings) -> Iterator[Experiment]:
        for name, app in (
            surroundings.apps.items() if surroundings.allows_races and surroundings.has_live_clocks else ()
        ):
            for step, claims in _writes_under_lease(workload, name, app).items() if app.has_second_copy else ():
                pause = Experiment(workload.schedule, LONG_PAUSE, step, "", (name,), workload.footprint)
                if not step.in_request:
                    yield pause._replace(related=tuple(claims))  # The second worker may take over the same job.
                locks = [claim for claim in claims if claim.in_request or not _takes_job(claim, workload)]
                for other in surroundings.competitors:
                    shared = [lock for lock in locks if any(_is_same_data(lock, effect) for effect in other.effects)]
                    if shared:
                        yield pause._replace(competitor=str(other.schedule[-1]), related=tuple(shared))

    async def perform(self, experiment: Experiment, run: Run) -> str | None:
        deployment, holders = run.deployment, run.senders()
        leases = [lease for claim in experiment.related if (lease := await _lease(claim, run))]
        if not leases:
            run.resume()
            return NEEDLESS
        # Any of them may be the one that keeps others out. So all must end, and only the shortest is safe to assume.
        run.assumption = min((lease.assumption for lease in leases), key=lambda each: each.seconds or math.inf)
        for copy in holders:
            copy.process.freeze()
            run.traffic.note(copy.tap.name, tr("freezes until its lease has ended"))
        try:
            await _let_leases_end(run, leases)
            untested_reason = await compete(experiment, run)
            if not experiment.competitor and not untested_reason:
                await _wait_for_successor(experiment, run)
        except BaseException:
            deployment.needs_new_processes = True
            raise
        finally:
            for copy in holders:
                copy.process.thaw()
        run.resume()
        return untested_reason


def _is_same_data(claim: Step, step: Step) -> bool:
    return claim.point.service == step.point.service and not claim.point.names.isdisjoint(step.point.names)


def _takes_job(claim: Step, workload: Workload) -> bool:
    """Return whether a worker's claim is on its queue. Unlike a lock, that does not keep the next job out."""
    is_fed = any(step.in_request and _is_same_data(claim, step) for step in workload.effects)
    return claim.is_poll or is_fed or not claim.may_take_key


def _writes_under_lease(workload: Workload, name: str, app: AppTraits) -> dict[Step, list[Step]]:
    """Return the writes of an app that leases may protect, each with the effects that have taken them.

    ``may_take_key`` marks the effects that look like a lock.
    """
    own = [step for step in workload.steps if step.point.app == name]
    found: dict[Step, list[Step]] = {}
    began = 0
    for index, claim in enumerate(own):
        if not claim.is_effect:
            continue
        transaction, later, began = own[began : index + 1], own[index + 1 :], index + 1
        is_lock = _may_take_lease(transaction)
        ends = [end for end, step in enumerate(later, 1) if step.is_effect and _is_same_data(claim, step)]
        if not claim.in_request and app.works_in_background and (ends or is_lock):
            held = later[: ends[-1]] if ends else later
        elif is_lock and ends:
            # Without a release, a second request after the lease would get through without any pause.
            held = later[: ends[-1] - (not claim.point.traits.is_sql)]
        else:
            continue
        for step in held:
            if step.in_request == claim.in_request and step.footprint.writes and not step.is_poll:
                found.setdefault(step, []).append(claim._replace(may_take_key=is_lock))
    return found


def _may_take_lease(transaction: Sequence[Step]) -> bool:
    commit = transaction[-1]
    writes = [step for step in transaction if step.footprint.writes and _is_same_data(commit, step)]
    return any(step.may_take_key or _LEASE_WORD.search(step.point.variant.lower()) for step in writes)


async def _lease(claim: Step, run: Run) -> _Lease | None:
    """Return the lease that the paused process has taken with an effect, if any."""
    clocks = run.deployment.application.clocks
    assert clocks is not None
    seed, kind = set(run.seed), EntryKind.ROW if claim.point.traits.is_sql else EntryKind.KEY
    data = [entry for entry in await run.deployment.servers.read() if entry.kind is kind]
    named = [entry for entry in data if is_named(entry.resource, claim.point.names)]
    claimed = [entry for entry in named if entry not in seed]
    # A script may build the name of its lock itself.
    unnamed = [entry for entry in data if entry.ttl and entry not in seed and not claim.footprint.is_exact]
    now = clocks.unix_time()
    for entries in claimed, unnamed:
        ends = [(seconds, entry) for entry in entries for seconds in _remaining(entry, now) if seconds <= waits.LEASE]
        if ends:
            seconds, entry = min(ends, key=lambda end: (end[1].ttl is None, end[0]))
            assumption = Assumption(Anomaly.EXPIRED_LEASE, stable_resource(entry), math.ceil(seconds))
            return _Lease(assumption, is_on_server=bool(entry.ttl))
    # If the data has only the start of a lease, its length is a setting of the application.
    started = [entry for entry in claimed if any(abs(time - now) < waits.SLOW_TIMER for time in stored_times([entry]))]
    if not started and not claim.in_request:
        started = claimed  # A queue may store no time, and take back the jobs that stay silent between two checks.
    if started:
        return _Lease(Assumption(Anomaly.EXPIRED_LEASE, min(map(stable_resource, started))), is_on_server=False)
    return None


def _remaining(entry: DataEntry, now: float) -> list[float]:
    """Return the seconds until an entry expires, or else until the future times that it holds."""
    # A time without a zone has two readings. The nearer one is meant.
    readings = [stored_times([replace(entry, fields={name: value})]) for name, value in entry.fields.items()]
    nearest = [min((time - now for time in times), key=abs) for times in readings if times]
    return [entry.ttl] if entry.ttl else [seconds for seconds in nearest if seconds > 1]


async def _let_leases_end(run: Run, leases: Sequence[_Lease]) -> None:
    """Move the wall clocks. The sessions of the running processes must not end, so their servers keep their time."""
    deployment, clocks = run.deployment, run.deployment.application.clocks
    assert clocks is not None
    is_on_server = all(lease.is_on_server for lease in leases)
    seconds = max(lease.assumption.seconds for lease in leases) + 1 if is_on_server else waits.LEASE
    apps = run.profile.recovering_apps if is_on_server else deployment.first_copies.keys()
    may_go_back = not apps or (apps <= run.profile.recovering_apps and run.restarts.allow_clock_to_go_back)
    deployment.go_ahead()
    deployment.needs_new_processes |= not may_go_back
    clocks.shift(apps, seconds)
    deployment.servers.clock_shift += seconds
    has_fixed_clock = not all(map(deployment.application.has_live_clock, deployment.running))
    if (has_fixed_clock and not is_on_server) or not deployment.application.is_self_contained:
        await deployment.wait_at_most(min(seconds, waits.SLOW_TIMER))


async def _wait_for_successor(experiment: Experiment, run: Run) -> None:
    """Let the second worker's timers fire, because a queue may look for lost jobs only once a minute."""
    deployment, (app,) = run.deployment, experiment.second_copies

    def has_reached_write() -> bool:
        others = [call for call in run.trace.after_hit if call.tap is deployment.second_copies[app].tap]
        return any(call.point == experiment.step.point and not call.is_empty_poll for call in others)

    apps = [name for name, copy in deployment.first_copies.items() if copy.process.allows_fast_clock()]
    # The frozen copy shares its clock with the second one, so its timers fire too when it is thawed.
    for _ in range(round(2 * waits.SLOW_TIMER / waits.TIMER_STEP)):
        if has_reached_write():
            break
        await deployment.fire_timers(run.profile.recovering_apps.intersection(apps), waits.TIMER_STEP)
    await deployment.wait_until_idle(run.longest_sleep)


LONG_PAUSE: Final = LongPause("LONG_PAUSE", "long pause", rank=32)
