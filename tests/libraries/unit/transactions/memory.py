"""An in-memory participant and decision log with fault injection at any call, and a virtual-time executor.

``Store`` is a participant's durable state, and ``Memory(store)`` is one process's participant on top of it. ``World``
runs flows to completion and records their calls.
"""

import threading
from collections.abc import Callable, Sequence
from typing import Any

from quorate.transactions.errors import ParticipantError, StepTimeoutError, UnknownBranchError, VotedNoError
from quorate.transactions.gtid import Gtid, new
from quorate.transactions.protocol.decision_log import Register, check_register, presumed_abort
from quorate.transactions.protocol.flow import RUNNING, Flow, Task, Value
from quorate.transactions.protocol.participant import Branch, Outcome, Participant, Prepared, Vote
from quorate.transactions.protocol.records import DecisionRecord, amended, merged

EPOCH = 1_700_000_000.0


class Store:
    """A participant's durable state. Each branch is "active", "prepared", "committed" or "rolled back"."""

    def __init__(self, name: str, reports_outcomes: bool = True) -> None:
        self.name = name
        self.reports_outcomes = reports_outcomes
        """Whether the participant can report outcomes without a token."""
        self.branches: dict[str, str] = {}
        self.tidied: list[float] = []

    def end_manually(self, gtid: Gtid, what: str) -> None:
        """End a prepared branch manually, as an operator would."""
        assert self.branches[gtid.text] == "prepared", self.branches
        self.branches[gtid.text] = what


class Memory(Participant):
    """An in-memory participant.

    ``fails`` maps a method name to an error that is raised before the method takes effect. Errors in ``after`` are
    raised after it takes effect.
    """

    def __init__(self, store: Store, vote: Vote = Vote.YES) -> None:
        self.store = store
        self.name = store.name
        self.vote = vote
        self.fails: dict[str, Exception] = {}
        self.after: dict[str, Exception] = {}
        self.calls: list[str] = []
        self.down = False
        self.hook: Callable[[str], None] = lambda method: None

    def _called(self, method: str) -> None:
        self.calls.append(method)
        self.hook(method)
        if self.down:
            raise ParticipantError(f"{self.name} is down")
        if method in self.fails:
            raise self.fails[method]

    def _done(self, method: str) -> None:
        if method in self.after:
            raise self.after[method]

    def begin(self, branch: Branch) -> str:
        self.store.branches[branch.gtid.text] = "active"
        return f"handle of {self.name}"

    def prepare(self, branch: Branch) -> Vote:
        self._called("prepare")
        branch.token = "7"
        self.store.branches[branch.gtid.text] = {
            Vote.YES: "prepared",
            Vote.GUARDS: "prepared",
            Vote.READ_ONLY: "read only",
            Vote.NO: "rolled back",
        }[self.vote]
        self._done("prepare")
        return self.vote

    def commit(self, branch: Branch) -> None:
        self._called("commit")
        if self.store.branches.get(branch.gtid.text) != "prepared":
            raise UnknownBranchError("no such branch")
        self.store.branches[branch.gtid.text] = "committed"
        self._done("commit")

    def rollback(self, branch: Branch) -> None:
        self._called("rollback")
        if self.store.branches.get(branch.gtid.text) not in ("prepared", "active"):
            raise UnknownBranchError("no such branch")
        self.store.branches[branch.gtid.text] = "rolled back"
        self._done("rollback")

    def recover(self) -> list[Prepared]:
        self._called("recover")
        from quorate.transactions.gtid import parse

        found = []
        for text, state in self.store.branches.items():
            gtid = parse(text)
            if state == "prepared":
                found.append(Prepared(text, None if gtid is None else Branch(gtid, self.name, "7")))
        return found

    def fence(self, branch: Branch) -> None:
        self._called("fence")
        if self.store.branches.get(branch.gtid.text) == "active":
            self.store.branches[branch.gtid.text] = "rolled back"

    def outcome(self, branch: Branch) -> Outcome:
        self._called("outcome")
        state = self.store.branches.get(branch.gtid.text)
        if state == "prepared":
            return Outcome.PREPARED
        if state == "active" or not (self.store.reports_outcomes or branch.token):
            return Outcome.UNKNOWN
        return Outcome.COMMITTED if state == "committed" else Outcome.ABORTED

    def tidy(self, before: float, space: str) -> None:
        self.store.tidied.append(before)


class OnePhaseMemory(Memory):
    def commit_one_phase(self, branch: Branch) -> None:
        self._called("one phase")
        if self.vote is Vote.NO:
            self.store.branches[branch.gtid.text] = "rolled back"
            raise VotedNoError("no")
        self.store.branches[branch.gtid.text] = "committed"
        self._done("one phase")


class MemoryLog:
    """An in-memory decision log.

    Each entry of ``loses`` fails one call of ``decide``, either "before" or "after" the record is written.
    """

    last_resource = None
    _lock = threading.Lock()
    """It belongs to the class, so that tests can copy a log."""

    def __init__(self) -> None:
        self.kept: dict[str, DecisionRecord] = {}
        self.stored_registers: dict[tuple[str, str], Register] = {}
        self.horizon = 0.0
        self.loses: list[str] = []
        self.calls: list[str] = []
        self.unreadable: list[str] = []
        self.down = False
        self.hook: Callable[[str], None] = lambda method: None

    def _called(self, method: str) -> None:
        self.calls.append(method)
        self.hook(method)
        if self.down:
            raise ParticipantError("the log is down")

    def decide(self, record: DecisionRecord, attached_writes: Any = None) -> DecisionRecord:
        self._called("decide")
        lost = self.loses.pop(0) if self.loses else ""
        if lost == "before":
            raise ParticipantError("no response")
        if attached_writes is not None and record.gtid.text not in self.kept:
            attached_writes()
        if record.gtid.text not in self.kept and record.gtid.deadline < self.horizon:
            return presumed_abort(record.gtid, record.at, record.by)
        stands = self.kept.setdefault(record.gtid.text, amended(record))
        if lost == "after":
            raise ParticipantError("no response")
        return amended(stands)

    def read(self, gtid: Gtid) -> DecisionRecord | None:
        self._called("read")
        found = self.kept.get(gtid.text)
        if found is None and gtid.deadline < self.horizon:
            return presumed_abort(gtid, 0.0, "recovery")
        return None if found is None else amended(found)

    def records(self) -> list[DecisionRecord]:
        self._called("records")
        return [amended(record) for record in list(self.kept.values()) if not record.settled]

    def finished(self, after: str, limit: int) -> list[DecisionRecord]:
        self._called("finished")
        return [amended(record) for text, record in sorted(self.kept.items()) if record.settled and text > after][
            :limit
        ]

    def amend(self, records: Sequence[DecisionRecord]) -> None:
        self._called("amend")
        for record in records:
            with self._lock:
                if record.gtid.text in self.kept:
                    self.kept[record.gtid.text] = merged(self.kept[record.gtid.text], record)

    def forget(self, gtids: Sequence[Gtid], horizon: float) -> None:
        self._called("forget")
        self.horizon = max(self.horizon, horizon)
        for gtid in gtids:
            with self._lock:
                self.kept.pop(gtid.text, None)

    def registers(self, participant: str) -> list[Register]:
        self._called("registers")
        return sorted(found for (owner, _), found in list(self.stored_registers.items()) if owner == participant)

    def read_register(self, participant: str, name: str) -> Register | None:
        self._called("read register")
        return self.stored_registers.get((participant, name))

    def write_register(self, participant: str, name: str, version: int, value: bytes) -> bool:
        check_register(name, value)
        self._called("write register")
        with self._lock:
            found = self.stored_registers.get((participant, name))
            if version != (0 if found is None else found.version):
                return False
            self.stored_registers[participant, name] = Register(name, version + 1, value)
        return True


class World:
    """Runs flows sequentially in virtual time. ``points`` lists the calls in order."""

    def __init__(self) -> None:
        self.time = EPOCH
        self.points: list[str] = []

    def gtid(self, timeout: float = 5.0, space: str = "unit", random: int = 1) -> Gtid:
        return new(space, self.time, timeout, random)

    def run(self, flow: Flow[Any]) -> Any:
        token = RUNNING.set(_Task(self))
        try:
            next(flow)
        except StopIteration as end:
            return end.value
        finally:
            RUNNING.reset(token)
        raise AssertionError("the flow was suspended")


class _Task(Task):
    def __init__(self, world: World) -> None:
        super().__init__(None)
        self._world = world

    def now(self) -> float:
        return self._world.time

    monotonic = now

    def call(
        self, point: str, function: Callable[[], Any], blocks: bool, interrupt: Callable[[], None] | None = None
    ) -> Flow[Any]:
        self._world.points.append(point)
        started = self.now()
        found = function()
        if hasattr(found, "send"):
            found = yield from found
        if self.now() > max(started, self.until):
            raise StepTimeoutError("no response in time")
        return found

    def sleep(self, seconds: float) -> Flow[None]:
        self._world.time += seconds
        yield from ()

    def concurrently(self, flows: Sequence[Flow[Value]]) -> Flow[list[Value]]:
        values = []
        for flow in flows:
            values.append((yield from flow))
        return values
