"""Runs the flows ``commit`` and ``sweep`` in two processes. Their calls of the banks and of the log are messages.

The transactions have no enrollment, so recovery trusts the log's disk, as in the textbooks (see ``enrollments``).
"""

from collections.abc import Callable, Sequence
from functools import partial
from heapq import heappop, heappush
from itertools import count
from typing import Any, Final, NamedTuple, cast

from quorate.common.time_units import SECOND
from quorate.demos.events import EntryState, LogItem, NodeState, Text, phrase, term
from quorate.demos.playground.banks import BankServer, Decisions
from quorate.demos.playground.world import CLIENT, Message, Rule, World, facts
from quorate.errors import QuorateError
from quorate.transactions import gtid as gtids
from quorate.transactions.errors import AbortedError, NotYetAppliedError, ParticipantError
from quorate.transactions.executors.virtual import LaterResult, VirtualExecutor
from quorate.transactions.gtid import Gtid
from quorate.transactions.protocol.commit import EnlistedBranch, commit
from quorate.transactions.protocol.decision_log import DecisionLog
from quorate.transactions.protocol.flow import Done, Failed, Flow, call, with_timeout
from quorate.transactions.protocol.participant import Branch, Outcome, Participant
from quorate.transactions.protocol.records import Decision, DecisionRecord
from quorate.transactions.protocol.recovery import sweep
from quorate.transactions.protocol.timings import QUERY_TIMEOUT, SWEEP_INTERVAL

COORDINATOR, BANK_A, BANK_B, LOG, RECOVERY = range(1, 6)
_SPACE: Final = "playground"
_AMOUNT: Final = 10
_TIMEOUT: Final = 5 * SECOND
"""The time limit of a transaction. With the grace period, it is shorter than the pause between two sweeps."""
_COMMIT: Final = "transactions.protocol.commit:"
_RECOVERY: Final = "transactions.protocol.recovery:"
_PARTICIPANT: Final = "transactions.protocol.participant:Participant."
_LOG: Final = "transactions.protocol.decision_log:DecisionLog."
_ENTRY_STATES: Final[dict[Outcome, EntryState]] = {Outcome.COMMITTED: "committed", Outcome.ABORTED: "discarded"}

ASK = Rule(
    "The write moves 10 from bank-a to bank-b. Each bank that is reachable has made its change, but only in memory. In "
    "phase 1, the coordinator asks both for their votes.",
    f"{_COMMIT}prepare",
)
VOTE_YES = Rule(
    "Before it votes yes, a participant stores the change and keeps its locks. From now on, it may not decide alone.",
    f"{_PARTICIPANT}prepare",
)
VOTE_NO = Rule(
    "A participant votes no if it has lost the change, has ended the transaction, or has locked the account for "
    "another one.",
    f"{_PARTICIPANT}prepare",
)
PROPOSE_COMMIT = Rule(
    "All have voted yes. The coordinator must store COMMIT in the log before it tells any participant.",
    f"{_COMMIT}commit_prepared",
)
PROPOSE_ABORT = Rule(
    "A bank may still be prepared. The coordinator stores ABORT, so that recovery need not wait for the deadline.",
    f"{_COMMIT}_record_rollbacks",
)
PRESUME_ABORT = Rule(
    "The transaction is overdue and has no decision. Recovery must win ABORT in the log before it rolls anything back.",
    f"{_RECOVERY}_abort_undecided",
)
FIRST_WINS = Rule("The log keeps the first decision of a transaction, and returns it to all.", f"{_LOG}decide")
APPLY_COMMIT = Rule(
    "The log has COMMIT. In phase 2, that is sent until each participant has it.", f"{_COMMIT}finish_once"
)
APPLY_ABORT = Rule(
    "A yes vote is missing, or the log has ABORT. So the transaction can never commit, and is rolled back.",
    f"{_COMMIT}finish_once",
)
OBEY = Rule("A participant follows the decision, and releases its locks.", f"{_PARTICIPANT}commit")
UNDO = Rule("A participant discards the change, and any locks of this transaction.", f"{_PARTICIPANT}rollback")
REPORT = Rule("A server reports what is on its disk. That changes nothing.", f"{_RECOVERY}sweep")
NOT_PREPARED = Rule("The participant has no such prepared transaction, so it changes nothing.", f"{_PARTICIPANT}commit")
SEARCH = Rule("Recovery compares the prepared transactions of each participant with the log.", f"{_RECOVERY}_sweep_one")
VERIFY = Rule("Only the participant can tell how a transaction has ended there.", f"{_COMMIT}confirmed_outcome")
RECHECK = Rule(
    "A participant's outcome contradicts the decision. The log shows whether it has only forgotten an old commit.",
    f"{_COMMIT}against",
)
RESPOND = Rule("The coordinator tells the client what it knows of the outcome.", f"{_COMMIT}commit")
WAIT = Rule("The process waits for another response, or for a timeout.", f"{_COMMIT}commit")
IGNORE = Rule("The process ignores this response, because it is late or a duplicate.", f"{_COMMIT}decide")
SWEPT = Rule("This search has ended, or has timed out. Recovery searches again after 10 seconds.", f"{_RECOVERY}sweep")
REMEMBER = Rule("A prepared transaction and its locks survive a restart.", f"{_PARTICIPANT}prepare")
FORGET = Rule("A coordinator has no disk. Recovery finishes the transactions that it has left.", f"{_RECOVERY}sweep")


class _Request(NamedTuple):
    """A call of a server's method, and the result that its caller waits for."""

    method: str
    arguments: tuple[Any, ...]
    result: LaterResult


class _Response(NamedTuple):
    request: _Request
    value: Done[Any] | Failed


_Caller = Callable[..., Flow[Any]]
"""Takes the name of a server's method and its arguments."""


class _RemoteBank(Participant):
    def __init__(self, name: str, caller: _Caller) -> None:
        self.name = name
        self._call = caller

    def prepare(self, branch: Branch) -> Flow[Any]:
        return self._call("prepare", branch.gtid)

    def commit(self, branch: Branch) -> Flow[Any]:
        return self._call("commit", branch.gtid)

    def rollback(self, branch: Branch) -> Flow[Any]:
        return self._call("rollback", branch.gtid)

    def recover(self) -> Flow[Any]:
        return self._call("recover")

    def outcome(self, branch: Branch) -> Flow[Any]:
        return self._call("outcome", branch.gtid)

    def fence(self, branch: Branch) -> None:
        """Do nothing: a bank stores the outcome of a branch, which prevents a later prepare."""


class _RemoteLog:
    """The part of ``DecisionLog`` that a log needs if it forgets nothing. Amendments are not shown as messages."""

    last_resource = None
    unreadable = ()

    def __init__(self, caller: _Caller, amend: Callable[[Sequence[DecisionRecord]], None]) -> None:
        self._call = caller
        self.amend = amend

    def decide(self, record: DecisionRecord, attached_writes: None = None) -> Flow[Any]:
        return self._call("decide", record)

    def read(self, gtid: Gtid) -> Flow[Any]:
        return self._call("read", gtid)

    def records(self) -> Flow[Any]:
        return self._call("records")

    def finished(self, after: str, limit: int) -> list[DecisionRecord]:
        """Return no record, because recovery asks only for those that it may delete."""
        return []

    def read_register(self, participant: str, name: str) -> None:
        """Return None, because only enrollments and replicated participants write registers."""


class _Process:
    """The flows and the timers of the coordinator or of recovery. ``running`` counts the flows."""

    def __init__(self, now: int) -> None:
        self.now = now
        self.running = 0
        self._timers: list[tuple[int, int, Callable[[], None]]] = []
        self._order = count()
        self._executor = VirtualExecutor(self, lambda: self.now / SECOND, lambda moment, point: 0)

    def at(self, when: int, call: Callable[..., None], *args: object) -> None:
        timer: Callable[[], None] = partial(call, *args)
        heappush(self._timers, (when, next(self._order), timer))

    def start(self, flow: Flow[Any], ended: Callable[[Done[Any] | Failed], None]) -> None:
        def end(result: Done[Any] | Failed) -> None:
            if isinstance(result, Failed) and not isinstance(result.error, QuorateError):
                raise result.error
            self.running -= 1
            ended(result)

        self.running += 1
        self._executor.start(flow, end)
        self.run(self.now)

    def deadline(self) -> int | None:
        return self._timers[0][0] if self.running else None

    def run(self, now: int) -> None:
        """Make the calls that are due."""
        self.now = now
        while self._timers and self._timers[0][0] <= now:
            heappop(self._timers)[2]()


class TwoPhaseCommit(World):
    """A coordinator, two banks, a decision log, and a process that recovers transactions.

    Attributes:
        outcomes: The outcome that the client has received for each write.
        recovered: The writes that recovery has committed at a bank.
        overruled: The writes whose COMMIT has reached the log after an ABORT.
    """

    names = ("client", "coordinator", "bank-a", "bank-b", "log", "recovery")
    disks = (BANK_A, BANK_B, LOG)

    def __init__(self) -> None:
        super().__init__()
        self.banks = {BANK_A: BankServer("bank-a", -_AMOUNT), BANK_B: BankServer("bank-b", _AMOUNT)}
        self.outcomes: dict[str, Outcome] = {}
        self.recovered: set[str] = set()
        self.overruled: set[str] = set()
        self._log = Decisions()
        self._processes = {COORDINATOR: _Process(0), RECOVERY: _Process(0)}
        self._transactions: dict[Gtid, str] = {}
        self._awaited: set[LaterResult] = set()
        self._sweep_at = SWEEP_INTERVAL

    @property
    def is_split(self) -> bool:
        """Whether one bank has committed a transfer that the other one has rolled back."""
        ends = [{bank.branches.get(gtid) for bank in self.banks.values()} for gtid in self._transactions]
        return {Outcome.COMMITTED, Outcome.ABORTED} in ends

    def links(self) -> list[tuple[int, ...]]:
        return [tuple(sorted((process, server))) for process in self._processes for server in self.disks]

    # ---- Requests

    def _call(self, process: int, server: int, method: str, *arguments: object) -> Flow[Any]:
        request = _Request(method, arguments, LaterResult())

        def send() -> LaterResult:
            self._send(Message(process, server, self._describe_request(request), request))
            self._awaited.add(request.result)
            return request.result

        sending = call(method, send)
        try:
            return (yield from with_timeout(QUERY_TIMEOUT / SECOND, sending) if server == LOG else sending)
        finally:
            self._awaited.discard(request.result)

    def _participants(self, process: int) -> dict[str, Participant]:
        return {bank.name: _RemoteBank(bank.name, partial(self._call, process, at)) for at, bank in self.banks.items()}

    def _decision_log(self, process: int) -> DecisionLog:
        def amend(records: Sequence[DecisionRecord]) -> None:
            if not self.reaches(process, LOG):
                raise ParticipantError("the log cannot be reached")
            self._log.amend(records)

        return cast(DecisionLog, _RemoteLog(partial(self._call, process, LOG), amend))

    def _takes_writes(self, node: int) -> bool:
        return node == COORDINATOR

    def _write(self, node: int, name: str) -> Rule:
        def respond(result: Done[Any] | Failed) -> None:
            if isinstance(result, Done) or isinstance(result.error, NotYetAppliedError):
                outcome, text = Outcome.COMMITTED, "OK: write {name} is committed"
            elif isinstance(result.error, AbortedError):
                outcome, text = Outcome.ABORTED, "Error: write {name} is aborted"
            else:
                outcome, text = Outcome.UNKNOWN, "Error: the outcome of write {name} is unknown"
            self._send(Message(node, CLIENT, phrase(text, name=name), (name, outcome)))

        process = self._processes[node]
        process.run(self.clocks[node])
        gtid = gtids.new(_SPACE, process.now / SECOND, _TIMEOUT / SECOND, len(self.writes))
        self._transactions[gtid] = name
        for number, bank in self.banks.items():
            if self.reaches(node, number):
                bank.active.add(gtid)
        branches = [EnlistedBranch(Branch(gtid, one.name), one) for one in self._participants(node).values()]
        process.start(commit(gtid, branches, self._decision_log(node), self.names[node]), respond)
        return ASK

    def _receive(self, message: Message) -> Rule | None:
        node, body = message.receiver, message.body
        if isinstance(body, _Request):
            return self._serve(message.sender, node, body)
        if isinstance(body, _Response):
            process = self._processes[node]
            process.run(self.clocks[node])
            if body.request.result not in self._awaited:
                return IGNORE
            body.request.result.resolve(body.value)
            process.run(self.clocks[node])
            return self._reaction(node) or WAIT
        name, outcome = cast(tuple[str, Outcome], body)
        self.outcomes[name] = outcome
        return None

    def _serve(self, process: int, node: int, request: _Request) -> Rule:
        result: Done[Any] | Failed
        try:
            result = Done(getattr(self.banks.get(node, self._log), request.method)(*request.arguments))
        except ParticipantError as error:
            result = Failed(error)
        self._send(Message(node, process, self._describe_response(request, result), _Response(request, result)))
        match request.method, result:
            case "prepare", _:
                return VOTE_YES if isinstance(result, Done) else VOTE_NO
            case _, Failed():
                return NOT_PREPARED
            case "decide", Done(value=stored):
                if (request.arguments[0].decision, stored.decision) == (Decision.COMMIT, Decision.ABORT):
                    self.overruled.add(self._transactions[stored.gtid])
                return FIRST_WINS
            case "commit", _ if process == RECOVERY:
                self.recovered.add(self._transactions[request.arguments[0]])
        return {"commit": OBEY, "rollback": UNDO}.get(request.method, REPORT)

    def _reaction(self, node: int) -> Rule | None:
        """Return the rule by which a process has just sent its last message, or ended its sweep."""
        if not self.sent:
            return SWEPT if node == RECOVERY and not self._processes[node].running else None
        request = self.sent[-1].body
        if not isinstance(request, _Request):
            return RESPOND
        if request.method != "decide":
            rules = {"commit": APPLY_COMMIT, "rollback": APPLY_ABORT, "outcome": VERIFY}
            return rules.get(request.method, SEARCH if node == RECOVERY else RECHECK)
        if request.arguments[0].decision is Decision.COMMIT:
            return PROPOSE_COMMIT
        return PRESUME_ABORT if node == RECOVERY else PROPOSE_ABORT

    # ---- Time and faults

    def _deadline(self, node: int) -> int | None:
        if node == RECOVERY and not self._processes[node].running:
            return self._sweep_at
        return self._processes[node].deadline() if node in self._processes else None

    def _tick(self, node: int) -> Rule | None:
        def schedule(result: object) -> None:
            self._sweep_at = process.now + SWEEP_INTERVAL

        process = self._processes[node]
        was_running = process.running
        process.run(self.clocks[node])
        if not was_running:
            process.start(sweep(self._participants(node), self._decision_log(node), _SPACE, self.names[node]), schedule)
        return self._reaction(node)

    def _is_idle(self) -> bool:
        recoverable = (bank.in_doubt and self.reaches(RECOVERY, node) for node, bank in self.banks.items())
        has_work = any(recoverable) and self.reaches(RECOVERY, LOG)
        return not has_work and not any(process.running for process in self._processes.values())

    def _crash(self, node: int) -> None:
        if node in self._processes:
            self._processes[node] = _Process(self.clocks[node])
        for number, bank in self.banks.items():
            if node in (number, COORDINATOR):
                bank.active.clear()

    def _start(self, node: int) -> Rule | None:
        if node == RECOVERY:
            self._sweep_at = self.clocks[node] + SWEEP_INTERVAL
        if node in self.banks and self.banks[node].in_doubt:
            return REMEMBER
        return FORGET if node == COORDINATOR else None

    def _erase(self, node: int) -> None:
        (self.banks[node].branches if node in self.banks else self._log.stored).clear()

    def _check(self) -> Text | None:
        for gtid, name in self._transactions.items():
            states = {self.outcomes.get(name), *(bank.outcome(gtid) for bank in self.banks.values())}
            if states >= {Outcome.COMMITTED, Outcome.ABORTED}:
                return phrase("Write {name} is committed in one place, and undone in another.", name=name)
        return None

    # ---- The page

    def state(self, node: int) -> NodeState:
        def entries(outcomes: dict[str, Outcome]) -> list[LogItem]:
            return [LogItem(name, _ENTRY_STATES.get(outcome, "pending")) for name, outcome in outcomes.items()]

        name, names = self.names[node], self._transactions
        if node == CLIENT:
            return NodeState(name, log=entries(dict.fromkeys(self.writes, Outcome.UNKNOWN) | self.outcomes))
        if node == LOG:
            log = [LogItem(f"{names[gtid]} {record.decision.name}") for gtid, record in self._log.stored.items()]
            return NodeState(name, term("decision log"), log=log)
        if node in self._processes:
            role = term("working" if self._processes[node].running else "idle")
            return NodeState(name, role, leads=node == COORDINATOR)
        bank = self.banks[node]
        known = {
            "balance": bank.balance,
            "locks": "held" if bank.in_doubt else "none",
            "in doubt": "yes" if bank.in_doubt else "no",
        }
        return NodeState(
            name,
            term("participant"),
            facts=facts(known),
            log=entries({names[gtid]: state for gtid, state in bank.branches.items()}),
        )

    def _describe_request(self, request: _Request) -> Text:
        match request.method, request.arguments:
            case "decide", (record,):
                text = "Decide: store {decision} for {name}, unless it has a decision"
                return phrase(text, decision=record.decision.name, name=self._transactions[record.gtid])
            case "records", _:
                return phrase("List: which decisions may be unfinished?")
            case "recover", _:
                return phrase("RECOVER: which transactions are prepared?")
            case "prepare", _:
                text = "PREPARE {name}: can you commit?"
            case "commit", _:
                text = "COMMIT {name}: apply the change"
            case "rollback", _:
                text = "ROLLBACK {name}: discard the change"
            case _:
                text = "Read: what is the outcome of {name}?"
        return phrase(text, name=self._transactions[request.arguments[0]])

    def _describe_response(self, request: _Request, result: Done[Any] | Failed) -> Text:
        names = self._transactions
        match request.method, result:
            case "records", Done(value=records):
                listed = ", ".join(f"{names[record.gtid]} {record.decision.name}" for record in records)
                return phrase("Decisions: {listed}", listed=term(listed or "none"))
            case "recover", Done(value=found):
                listed = ", ".join(names[prepared.branch.gtid] for prepared in found)
                return phrase("Prepared transactions: {listed}", listed=term(listed or "none"))
            case _, Done(value=DecisionRecord() as record):
                return phrase("Decision of {name}: {decision}", name=names[record.gtid], decision=record.decision.name)
            case "read", _:
                text = "Decision of {name}: none"
            case "outcome", Done(value=outcome):
                return phrase("Outcome of {name}: {outcome}", name=names[request.arguments[0]], outcome=outcome.name)
            case "prepare", Done():
                text = "YES: I can commit {name}"
            case "prepare", _:
                text = "NO: I cannot commit {name}"
            case _, Done():
                text = "Done: {name} has ended here"
            case _:
                text = "Error: {name} is not prepared here"
        return phrase(text, name=names[request.arguments[0]])
