"""A replica lags: from one commit on, the reads at its address see the data as it was before that commit.

The address leads to the same server as the primary's. For each such read, the search therefore holds all other
requests, and puts the earlier data of the replica's tables in place until the server has responded.

The lag continues into the next action. It ends if an app asks for the replica's position, but not if it asks for the
lag in seconds.
"""

import re
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from typing import Final

from quorate.explore.application.events import Role
from quorate.explore.application.interface import Snapshot
from quorate.explore.application.traffic import Call
from quorate.explore.application.workload import Step, Workload
from quorate.explore.common import waits
from quorate.explore.common.footprints import Footprint, union
from quorate.explore.common.language import tr
from quorate.explore.experiments.race import published
from quorate.explore.explain.causes import Anomaly, Assumption
from quorate.explore.run.experiment import Experiment, ExperimentKind, Surroundings
from quorate.explore.run.run import Run
from quorate.explore.services.large_table import BASELINE
from quorate.faults import kinds
from quorate.faults.policy import Exchange, Fault

_ASKS_FOR_POSITION: Final = re.compile(r"(?is)(?!.*replay_timestamp).*(replay_(lsn|location)|gtid|_pos_wait)|WAIT\b")
"""Matches the requests that ask which commits a replica has. The server's answer shows no lag, so they end it.

A lag in seconds is no such answer, because a replica that is only just behind lacks a commit too.
"""
_PREPARATIONS: Final = ("PREPARE_TRANSACTION", "XA_PREPARE")


class ReplicaLag(ExperimentKind):
    """Keeps a commit from the replica for the rest of its task, or for the action that follows it."""

    keeps_order = True

    @classmethod
    def plan(cls, workload: Workload, surroundings: Surroundings) -> Iterator[Experiment]:
        polls = [read for app in surroundings.apps.values() for read in app.replica_polls]
        for index, (step, written) in enumerate(zip(workload.steps, published(workload.steps), strict=True)):
            readers = {"": [*polls, *_replica_reads(workload.steps[index:])]}
            readers |= {str(other.schedule[-1]): _replica_reads(other.steps) for other in surroundings.competitors}
            for reader, reads in readers.items() if not step.is_poll else ():
                replicas = sorted({replica for replica, read in reads if read.conflicts_with(written)})
                for replica in replicas:
                    kind = REPLICA_LAG if replica == replicas[0] else replace(REPLICA_LAG, key=f"REPLICA_LAG {replica}")
                    data, assumption = union(read for _, read in reads), Assumption(Anomaly.REPLICA_LAG, replica)
                    yield Experiment(workload.schedule, kind, step, reader, (), data, assumption)

    async def perform(self, experiment: Experiment, run: Run) -> str | None:
        assert experiment.assumption is not None
        operations = {event.operation.point.operation for event in run.trace.events if event.operation}
        if run.deployment.servers.upstream_databases or not operations.isdisjoint(_PREPARATIONS):
            run.resume()
            return "the search cannot imitate a lagging replica on an upstream server, or during a two-phase commit"
        lag = _Lag(run, experiment.assumption.subject, await run.deployment.servers.copy(), experiment.contested)
        run.trace.on_request, run.trace.on_response = lag.hold_request, lag.hold_response
        run.traffic.note(lag.replica, tr("falls behind"))
        run.resume()
        try:
            await lag.serve()
            if experiment.competitor and run.have_callers_ended():
                run.call(experiment.competitor, entrance=1)
                await lag.serve()
        finally:
            run.trace.on_request = run.trace.on_response = None
        run.traffic.note(lag.replica, tr("catches up"))
        if experiment.competitor and len(run.callers) == 1:  # The first action has waited for the replica.
            await run.deployment.wait_until(run.have_callers_ended)
            await run.deployment.wait_until_idle(run.quiet)
            run.call(experiment.competitor, entrance=1)
        return None


def _replica_reads(steps: Sequence[Step]) -> list[tuple[str, Footprint]]:
    return [(step.replica, step.footprint) for step in steps if step.replica]


class _Lag:
    """A replica that has stopped at the data in ``old``. ``usual_reads`` is what the apps read there."""

    def __init__(self, run: Run, replica: str, old: Snapshot, usual_reads: Footprint) -> None:
        self.replica = replica
        self._run, self._old, self._usual_reads = run, old, usual_reads
        self._held: list[tuple[Call, kinds.Hold]] = []
        """The read that is next, and the requests that have arrived after it."""
        self._response: kinds.Hold | None = None
        self._has_ended = self._has_blamed = False

    def _is_read(self, call: Call) -> bool:
        return call.replica == self.replica and bool(call.footprint) and not (call.footprint.writes or self._has_ended)

    def hold_request(self, call: Call, _: Exchange) -> Fault | None:
        self._has_ended |= bool(_ASKS_FOR_POSITION.match(call.request.text))
        if not (self._is_read(call) or (self._held and call.footprint)) or call.request.blocking:
            return None
        self._held.append((call, self._hold()))
        self._run.traffic.changed.set()
        return self._held[-1][1]

    def hold_response(self, call: Call, _: Exchange) -> Fault | None:
        if not self._held or call is not self._held[0][0]:
            return None
        self._response = self._hold()
        self._run.traffic.changed.set()
        return self._response

    def _hold(self) -> kinds.Hold:
        hold = kinds.Hold()
        self._run.trace.pauses.append(hold.release)
        return hold

    async def serve(self) -> None:
        """Answer the reads until the work has ended, or until the lag has lasted for some seconds."""
        run, deployment = self._run, self._run.deployment
        end = deployment.clock.now + run.longest_sleep + waits.TIMER_WAIT

        def is_over() -> bool:
            has_finished = deployment.is_idle(run.longest_sleep + waits.BACKOFF) and run.have_callers_ended()
            return has_finished or deployment.clock.now > end

        while self._held or not is_over():
            await deployment.wait_until(lambda: bool(self._held) or is_over())
            if self._held:
                call, hold = self._held[0]
                if self._is_read(call):
                    await self._answer(call, hold)
                del self._held[0]
                hold.release()
            if not self._held:
                run.trace.pauses.clear()

    async def _answer(self, read: Call, hold: kinds.Hold) -> None:
        run, deployment, servers = self._run, self._run.deployment, self._run.deployment.servers
        # A request that is still under way must not see the old data, unless it is waiting for a lock.
        held = {call for call, _ in self._held}
        await deployment.wait_at_most(
            waits.QUIET_MIN,
            lambda: all(call in held or call.point.service != read.point.service for call in run.traffic.pending),
        )
        present = await servers.copy()
        # A transaction's first read may fix the snapshot for its later ones, so their tables must be old too.
        others = self._usual_reads.reads - _locked(run.trace.steps) if read.point.traits.is_sql else frozenset()
        tables = {name for _, name in read.footprint.reads | others}
        lagging = _with_old_tables(present, self._old, read, tables)
        if lagging == present:
            return
        await servers.put_back(lagging)
        try:
            hold.release()
            await deployment.wait_until(lambda: read.operation.has_ended)
        finally:
            await servers.put_back(present)
        if self._response:
            self._response.release()
        own_tables = {name for _, name in read.footprint.reads}
        if not self._has_blamed and _with_old_tables(present, self._old, read, own_tables) != present:
            self._has_blamed = run.blame(read.operation, Role.STALE_READ)


def _locked(steps: Sequence[Step]) -> set[tuple[str, str]]:
    """Return the tables in which open transactions may have locks, so that their data cannot be replaced."""
    locks: dict[tuple[str, str], frozenset[tuple[str, str]]] = {}
    for step in steps:
        sender = step.point.app, step.point.service
        locks[sender] = frozenset() if step.is_effect else locks.get(sender, frozenset()) | step.footprint.writes
    return set().union(*locks.values())


def _with_old_tables(present: Snapshot, old: Snapshot, read: Call, tables: Collection[str]) -> Snapshot:
    """Return the data for a read. Only ``tables`` are old, unless it is unknown what the read touches."""

    def is_read(store: str, name: str) -> bool:
        is_named = name.removesuffix(BASELINE).rpartition(".")[2].lower() in tables
        return store.startswith(read.point.service) and (
            is_named or not (read.point.traits.is_sql and read.footprint.is_exact)
        )

    stores = {}
    for store, contents in present.stores.items():
        kept = {name: content for name, content in contents.items() if not is_read(store, name)}
        stores[store] = kept | {
            name: content for name, content in old.stores.get(store, {}).items() if is_read(store, name)
        }
    return present._replace(stores=stores)


REPLICA_LAG: Final = ReplicaLag("REPLICA_LAG", "replica lag", rank=36)
