"""The list-append workload. Processes append to lists and read them, and run recovery sweeps.

They use transactions with the production commit flow, and plain commits. One store has the decision log, and is
also two participants, each with its own keys. So a transaction has up to two intents, and writes in its decision.
"""

import json
from typing import Any, cast

from lab.checkers.history import History, Operation
from lab.simulation.engine import trace as kinds
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.intents.client import SimKv
from lab.simulation.paxos.world import World
from quorate.clients.kv.errors import ConflictError, DeadlineExceededError, OutcomeUnknownError
from quorate.clients.kv.records import modified_at, put
from quorate.common.time_units import SECOND
from quorate.errors import QuorateError
from quorate.transactions import gtid as gtids
from quorate.transactions.errors import AbortedError, HeuristicOutcomeError, InDoubtError, NotYetAppliedError
from quorate.transactions.executors.virtual import VirtualExecutor
from quorate.transactions.kv_log import KvLog
from quorate.transactions.participants.kv import Kv, WriteSet
from quorate.transactions.protocol.commit import EnlistedBranch, commit
from quorate.transactions.protocol.flow import Done, Failed, Flow, invoke, sleep
from quorate.transactions.protocol.participant import Branch
from quorate.transactions.protocol.records import DecisionRecord, amended
from quorate.transactions.protocol.recovery import SweepReport, sweep
from quorate.transactions.protocol.sweep_claims import claim_sweep

SPACE = "sim"
EPOCH = 1_700_000_000.0
"""The Unix time at the start of a run, in seconds."""
PARTICIPANTS = ("a", "b")
"""The names of the participants, which are also the prefixes of their keys."""
_ATTACHED = "r"
"""The prefix of the keys that commit with the decision, as those of ``tx.kv`` do."""
_STEPS_MAX = 4
Steps = list[list[Any]]


class ApplicationProcess:
    """An application process that coordinates its own transactions."""

    def __init__(self, world: World, history: History, number: int) -> None:
        self.world = world
        self.name = f"p{number}"
        world.trace.show(world.scheduler.now, kinds.START, self.name, "", "", 0)
        self.stream = RandomStream(world.seed, f"process {number}")
        skew = world.options["skew"] / SECOND
        self.skew = (self.stream.between(0, 2000) / 1000 - 1) * skew
        self.executor = VirtualExecutor(world.scheduler, self._clock, self._at_point)
        self.kv = SimKv(world, self.stream, self.name, lambda: self.executor.alive)
        self.log = KvLog(cast(Any, self.kv), SPACE)
        self.stores = {name: Kv(name, cast(Any, self.kv)) for name in PARTICIPANTS}
        self.armed: list[Any] | None = None
        """The pending fault: [protocol points until it fires, pause in nanoseconds or 0 to die, point name filter]."""
        self.active = True
        self.working = False
        self.acknowledged = 0
        self.reports: list[SweepReport] = []
        self._history = history
        self._elements = 0
        keys = range(world.options["keys"])
        self._keys = [f"{prefix}/{at}" for prefix in (*PARTICIPANTS, _ATTACHED) for at in keys]

    def _clock(self) -> float:
        return float(EPOCH + self.world.scheduler.now / SECOND + self.skew)

    # ---- faults

    def _at_point(self, when: str, point: str) -> int | None:
        if self.armed is None or self.armed[2] not in point:
            return 0
        self.armed[0] -= 1
        if self.armed[0] > 0:
            return 0
        duration = int(self.armed[1])
        self.armed = None
        world = self.world
        if not duration:
            world.probe(f"dies {when} {point.rpartition(': ')[0] or point}")
            world.trace.note(world.scheduler.now, kinds.CRASH, "", text=f"{self.name} dies {when} {point}")
            world.trace.show(world.scheduler.now, kinds.CRASH, self.name, "", "killed", 0)
            self.executor.alive = False
            return None
        world.probe("sleeps")
        world.trace.note(world.scheduler.now, kinds.PAUSE, "", text=f"{self.name} sleeps {when} {point}")
        self.executor.asleep_until = world.scheduler.now + duration
        return duration

    def _arm(self, stream: RandomStream) -> None:
        options = self.world.options
        if stream.chance(options["die_rate"]):
            self.armed = self._draw_fault_point(stream, 0)
        elif stream.chance(options["sleep_rate"]):
            self.armed = self._draw_fault_point(stream, stream.log_uniform(SECOND // 10, 8 * SECOND))

    def _draw_fault_point(self, stream: RandomStream, duration: int) -> list[Any]:
        """Draw a fault at any protocol point, or at one of the critical ones."""
        word = stream.choice(("", "prepare", "log: commit", "finish"))
        return [stream.between(1, 5 if word else 60), duration, word]

    # ---- workload

    def start(self) -> None:
        if not self.working and self.executor.alive:
            self.working = True
            self.executor.start(self._work(), self._on_finished)

    def start_sweeping(self) -> None:
        self.executor.start(self._sweep_periodically(), self._on_finished)

    def _on_finished(self, result: Done[Any] | Failed) -> None:
        if isinstance(result, Failed):
            raise result.error

    def _work(self) -> Flow[None]:
        while self.active and not self.world.failure:
            yield from sleep(self.stream.around(self.world.options["think"]) / SECOND)
            self._arm(self.stream)
            if self.stream.chance(self.world.options["single"]):
                yield from self._single()
            else:
                yield from self._transact()
        self.working = False

    def _draw_steps(self, keys: list[str]) -> Steps:
        stream = self.stream
        reads_only = stream.chance(self.world.options["read_only"])
        steps: Steps = []
        for _ in range(stream.between(1, _STEPS_MAX)):
            key = stream.choice(keys)
            if reads_only or stream.chance(0.4):
                steps.append(["r", key, None])
            else:
                self._elements += 1
                steps.append(["append", key, f"{self.name}.{self._elements}"])
        return steps

    def _invoke(self, steps: Steps) -> Operation:
        return self._history.invoke(self.name, "txn", None, steps)

    def _end(self, operation: Operation, outcome: Any, result: Steps | None = None) -> None:
        self._history.end(operation, outcome, result)
        self.world.probe(f"{'single' if result is None else 'txn'} {outcome}" if outcome == "ok" else f"told {outcome}")
        self.acknowledged += outcome == "ok"

    def _transact(self) -> Flow[None]:
        """Run a transaction over the participants and the decision's own keys."""
        stream, options = self.stream, self.world.options
        steps = self._draw_steps(self._keys)
        operation = self._invoke(steps)
        gtid = gtids.new(SPACE, self._clock(), options["timeout"] / SECOND, stream.between(0, (1 << 80) - 1))
        write_sets = {_ATTACHED: WriteSet()}
        branches: list[EnlistedBranch] = []
        lists: dict[str, list[str]] = {}
        seen: Steps = []
        try:
            for kind, key, element in steps:
                name = key.partition("/")[0]
                if name not in write_sets:
                    branches.append(EnlistedBranch(Branch(gtid, name), self.stores[name]))
                    write_sets[name] = self.stores[name].begin(branches[-1].branch).write_set
                write_set = write_sets[name]
                if key not in lists:
                    item = yield from self.kv.get(key)
                    write_set.saw(key, item)
                    lists[key] = [] if item is None else json.loads(item.value)
                if kind == "r":
                    seen.append([kind, key, list(lists[key])])
                else:
                    lists[key].append(element)
                    write_set.put(key, json.dumps(lists[key]).encode(), None)
                    seen.append([kind, key, element])
        except QuorateError:
            self._end(operation, "fail")
            return
        record = yield from self._commit(gtid, branches, write_sets[_ATTACHED], operation, seen)
        if record is not None:
            try:
                yield from invoke("log: amend", self.log, self.log.amend, [amended(record, done=True)])
            except QuorateError:
                self.world.probe("left to others")
        for enlisted in branches:
            enlisted.participant.let_go(enlisted.branch)

    def _commit(
        self, gtid: gtids.Gtid, branches: list[EnlistedBranch], write_set: WriteSet, operation: Operation, seen: Steps
    ) -> Flow[DecisionRecord | None]:
        try:
            record = yield from commit(gtid, branches, self.log, self.name, write_set.attached_writes())
            self._end(operation, "ok", seen)
            return record
        except AbortedError:
            self._end(operation, "fail")
        except HeuristicOutcomeError as error:
            self.world.report_violation(f"heuristic: {error}")
        except NotYetAppliedError:
            self._end(operation, "ok", seen)
        except InDoubtError:
            self._end(operation, "unknown")
        return None

    def _single(self) -> Flow[None]:
        """Run a plain commit that is conditional on the keys read.

        A read without it would not be serializable with the transactions, because it ignores prepared intents.
        """
        steps = self._draw_steps(self._keys)
        operation = self._invoke(steps)
        try:
            seen: Steps = []
            lists: dict[str, list[str]] = {}
            conditions, writes = {}, {}
            for kind, key, element in steps:
                if key not in lists:
                    item = yield from self.kv.get(key)
                    lists[key] = [] if item is None else json.loads(item.value)
                    conditions[key] = modified_at(key, 0 if item is None else item.modified)
                if kind == "r":
                    seen.append([kind, key, list(lists[key])])
                else:
                    lists[key].append(element)
                    writes[key] = put(key, json.dumps(lists[key]).encode())
                    seen.append([kind, key, element])
        except QuorateError:
            self._end(operation, "fail")
            return
        try:
            yield from self.kv.commit(list(conditions.values()), list(writes.values()))
            self._end(operation, "ok", seen)
        except (DeadlineExceededError, OutcomeUnknownError) as error:
            done = getattr(error, "maybe_done", True)
            self._end(operation, "unknown" if done else "fail")
        except ConflictError:
            self._end(operation, "fail")

    def read_all(self) -> Flow[None]:
        """Read every key, at the end of the run."""
        for key in self._keys:
            operation = self._invoke([["r", key, None]])
            item = yield from self.kv.get(key)
            self._end(operation, "ok", [["r", key, [] if item is None else json.loads(item.value)]])

    # ---- recovery

    def _sweep_periodically(self) -> Flow[None]:
        every = self.world.options["sweep_every"] / SECOND
        while self.active and not self.world.failure:
            yield from sleep(every)
            try:
                if (yield from claim_sweep(self.log, self.stores, self.name, self._clock(), every)):
                    yield from self.sweep()
            except QuorateError:
                continue

    def sweep(self) -> Flow[SweepReport]:
        keep = self.world.options["keep"] / SECOND
        report = yield from sweep(self.stores, self.log, SPACE, self.name, keep=keep)
        self.world.probe("swept")
        for name, found in (("committed", report.committed), ("aborted", report.aborted)):
            if found:
                self.world.probe(f"recovery {name}")
        if report.forgotten:
            self.world.probe("forgotten")
        if report.heuristic:
            self.world.report_violation(f"heuristic: {report.heuristic}")
        self.reports.append(report)
        return report
