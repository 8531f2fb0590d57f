"""The coordinators: processes that run transactions and recovery sweeps with the production code."""

import math
from contextlib import suppress
from functools import partial
from typing import Any, cast

from lab.simulation.engine import trace as kinds
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.engine.trace_format import Exchange
from lab.simulation.transactions.executor import PendingResult, show_request
from lab.simulation.transactions.kafka_cluster import NAME as KAFKA
from lab.simulation.transactions.kafka_workload import KafkaWorkload
from lab.simulation.transactions.options import LOG_FAULTS
from lab.simulation.transactions.servers import SimDatabase, SimPostgres, SimSession
from lab.simulation.transactions.world import SPACE, World
from quorate.clients.kv.records import put
from quorate.common.time_units import SECOND
from quorate.errors import QuorateError
from quorate.transactions import gtid as gtids
from quorate.transactions.admin.operator import Operator
from quorate.transactions.database_log.log import DatabaseLog
from quorate.transactions.database_log.losses import MISSING, LossCheck
from quorate.transactions.engine import database_of
from quorate.transactions.errors import AbortedError, HeuristicOutcomeError, InDoubtError, NotYetAppliedError
from quorate.transactions.executors.virtual import VirtualExecutor
from quorate.transactions.kv_log import KvLog, KvWrites
from quorate.transactions.participants.mariadb import MariaDBParticipant
from quorate.transactions.participants.mysql import MySQLParticipant
from quorate.transactions.participants.pool import Pool
from quorate.transactions.participants.postgres import LOST, PostgresParticipant
from quorate.transactions.protocol.commit import EnlistedBranch, abort, commit
from quorate.transactions.protocol.decision_log import DecisionLog
from quorate.transactions.protocol.enrollments import Enrollments
from quorate.transactions.protocol.flow import Done, Failed, Flow, call, invoke, observed, sleep, with_timeout
from quorate.transactions.protocol.incarnations import DOUBTFUL
from quorate.transactions.protocol.participant import Branch
from quorate.transactions.protocol.records import Decision, DecisionRecord, amended
from quorate.transactions.protocol.recovery import SweepReport, sweep
from quorate.transactions.protocol.sweep_claims import claim_sweep

LATE_SECONDS = 20.0
"""The application must get an outcome within this time after the deadline, even if servers are silent.

The protocol's own limits add up to 16 s: 5 s for the decision, 5 s to apply it, 5 s to record heuristic outcomes, and
one request to the store.
"""


class CoordinatorProcess:
    """An application process with connections to all simulated databases."""

    def __init__(self, world: World, number: int) -> None:
        self.world = world
        self.number = number
        self.name = f"p{number}"
        self.stream = RandomStream(world.seed, f"process {number}")
        self.connections: list[SimSession] = []
        self.participants: dict[str, Any] = {}
        self.is_second_service = world.options["second_service"] and number == 0
        self._servers = world.shared_servers if self.is_second_service else world.servers
        for server in self._servers:
            xa = MySQLParticipant if world.options["mysql"] else MariaDBParticipant
            kind = PostgresParticipant if isinstance(server, SimPostgres) else xa
            pool = Pool(server.name, cast(Any, lambda server=server: self._connect(server)))
            participant = kind(server.name, pool, "db")
            self.participants[server.name] = participant
        self.log: DecisionLog = KvLog(cast(Any, world.store), SPACE)
        self._losses: LossCheck | None = None
        if world.log_server is not None:
            self.log = DatabaseLog(self.participants[world.log_server.name], SPACE)
            self._losses = LossCheck(self.log, SPACE)
        self.enrollments: Enrollments | None = None
        if any(fault in world.options["enabled"] for fault in LOG_FAULTS):
            random = partial(
                RandomStream(world.seed, f"enrollments {number}").between, 0, (1 << gtids.ENROLLMENT_BITS) - 1
            )
            self.enrollments = Enrollments(
                self.log, random, lambda error: world.report_violation(f"false alarm: {error}")
            )
        self.kafka: KafkaWorkload | None = None
        if world.kafka is not None and not self.is_second_service:
            self.kafka = KafkaWorkload(world, world.kafka, self.name, self.log)
            self.participants[KAFKA] = self.kafka.participant
        for name, other in self.participants.items():
            if world.log_server is not None and name != world.log_server.name:
                other.keep_witnesses()
        skew = world.options["skew"] / SECOND if "skew" in world.options["enabled"] else 0.0
        self.skew = (self.stream.between(0, 2000) / 1000 - 1) * skew
        self.executor = VirtualExecutor(world.scheduler, lambda: world.seconds() + self.skew, self._at_point)
        if world.trace.events is not None:
            self.executor.on_wait = partial(show_request, partial(Exchange, world, self.name))
        self.armed: list[Any] | None = None
        """The pending fault: [protocol points until it fires, "die", "sleep" or "silent", duration in nanoseconds]."""
        self.slept = 0
        """The total time for which the process was paused, in nanoseconds."""
        self.running = 0
        """The number of the application's flows that have not ended."""
        self.reports: list[SweepReport] = []

    def _connect(self, server: SimDatabase) -> PendingResult:
        pending = server.connect()
        made = PendingResult()

        def on_connect(result: Done[Any] | Failed) -> None:
            if isinstance(result, Done):
                if not self.executor.alive:
                    server.client_closed(result.value)
                    return
                self.connections.append(result.value)
            made.resolve(result)

        pending.listen(on_connect)
        return made

    # ---- faults

    def _at_point(self, when: str, point: str) -> int | None:
        # Skip the checks of a new connection: they precede all work, so a fault there leaves nothing to recover.
        if self.armed is None or point.partition(": ")[2].startswith("check"):
            return 0
        self.armed[0] -= 1
        if self.armed[0] > 0:
            return 0
        _, what, duration = self.armed
        silent = [server for server in self.world.servers if point.startswith(f"{server.name}: ")]
        if what == "silent" and not silent:
            return 0
        self.armed = None
        self.world.probes[f"{what} {when} {point.partition(': ')[2] or point}"] += 1
        if what == "die":
            self.die(f"{when} {point}")
            return None
        if what == "silent":
            silent[0].freeze(int(duration))
            return 0
        self.world.trace.note(self.world.scheduler.now, kinds.PAUSE, self.name, text=f"{when} {point}")
        self.slept += int(duration)
        self.executor.asleep_until = self.world.scheduler.now + int(duration)
        return int(duration)

    def die(self, reason: str) -> None:
        self.world.trace.note(self.world.scheduler.now, kinds.CRASH, self.name, text=reason)
        self.executor.alive = False
        for session in self.connections:
            if not session.broken:
                session.broken = True
                session.server.client_closed(session)

    # ---- workload

    def start(self, strands: int, transactions: int, until: int) -> None:
        for number in range(strands):
            stream = RandomStream(self.world.seed, f"work {self.number} {number}")
            self._spawn(self._work(stream, transactions, until))
        self._spawn(self._sweep_periodically(until))
        if self.kafka is not None and self.world.options["consumers"]:
            self._spawn(self.kafka.consume(self._process_inputs, until))

    def _spawn(self, flow: Flow[None]) -> None:
        self.running += 1
        self.executor.start(flow, self._on_finished)

    def _on_finished(self, result: Done[Any] | Failed) -> None:
        if isinstance(result, Failed):
            raise result.error
        self.running -= 1

    def _work(self, stream: RandomStream, transactions: int, until: int) -> Flow[None]:
        options = self.world.options
        for _ in range(transactions):
            yield from sleep(stream.around(options["think"]) / SECOND)
            if self.world.scheduler.now >= until:
                return
            yield from self._transact(stream, {}, PendingResult())

    def _process_inputs(self, inputs: dict[int, range]) -> PendingResult:
        """Start a transaction of the consumer. An impatient consumer continues during the second phase."""
        outcome = PendingResult()
        self._spawn(self._transact(self.stream, inputs, outcome))
        return outcome

    def _transact(self, stream: RandomStream, inputs: dict[int, range], outcome: PendingResult) -> Flow[None]:
        """Run a transaction that processes ``inputs``. ``outcome`` resolves to the result of its commit."""
        world, options = self.world, self.world.options
        moment = world.seconds() + self.skew
        enrollment = "" if self.enrollments is None else self.enrollments.current(moment)
        gtid = gtids.new(SPACE, moment, options["timeout"] / SECOND, stream.between(0, (1 << 80) - 1), enrollment)
        branches: list[EnlistedBranch] = []
        wrote: list[str] = []
        sessions: list[SimSession] = []
        try:
            yield from with_timeout(options["timeout"] / SECOND, self._enlist(stream, gtid, branches, wrote, sessions))
        except QuorateError:
            yield from self._abort(branches, sessions)
            outcome.resolve(Done("aborted"))
            return
        if self.kafka is not None:
            branches.append(self.kafka.enlist(gtid, inputs))
        world.wrote[gtid.text] = wrote
        if "votes_no" in options["enabled"] and stream.chance(options["no_rate"]):
            try:
                yield from call("fail", sessions[0].execute, "fail")
            except QuorateError:
                """The error is intended: it may have failed the transaction."""
        write_set = None
        if stream.chance(options["riding"]) and world.log_server is None:
            world.with_write_set.add(gtid.text)
            write_set = KvWrites([], [put(f"ride/{gtid.text}", b"")])
        world.note(self.name, f"commit {gtid.text}")
        yield from self._commit(gtid, branches, write_set, stream.chance(options["impatient"]), outcome)
        world.overdue += world.seconds() + self.skew > gtid.deadline
        for session in sessions:
            session.disconnect()

    def _enlist(
        self,
        stream: RandomStream,
        gtid: gtids.Gtid,
        branches: list[EnlistedBranch],
        wrote: list[str],
        sessions: list[SimSession],
    ) -> Flow[None]:
        """Begin the branches on the servers, and do the application's work there."""
        world, options = self.world, self.world.options
        servers = self._servers
        if options["second_service"] and not self.is_second_service and stream.chance(0.5):
            # This transaction leaves no witness that the second service can see.
            servers = [one for one in servers if one is world.log_server or one not in world.shared_servers]
        for server in stream.shuffled(servers):
            session: SimSession = yield from call(f"{server.name}: open", self._connect, server)
            sessions.append(session)
            participant = self.participants[server.name]
            branch = Branch(gtid, server.name)
            yield from participant.begin_on(branch, session, 1.0)
            branches.append(EnlistedBranch(branch, participant))
            postgres = isinstance(server, SimPostgres)
            if not stream.chance(options["read_only"]):
                work = "effect" if postgres and stream.chance(options["effects"]) else "write"
                yield from call(f"{server.name}: write", session.execute, work)
                wrote.append(server.name)
            if postgres and stream.chance(options["ends_itself"]):
                # Commit through the driver, bypassing the connection's guard.
                world.self_committed.setdefault(gtid.text, []).append(server.name)
                yield from call(f"{server.name}: commit of its own", session.execute, "commit")

    def _abort(self, branches: list[EnlistedBranch], sessions: list[SimSession]) -> Flow[None]:
        yield from abort(branches)
        for enlisted in branches:
            enlisted.participant.let_go(enlisted.branch)
        for session in sessions:
            session.disconnect()

    def _commit(
        self,
        gtid: gtids.Gtid,
        branches: list[EnlistedBranch],
        write_set: KvWrites | None,
        impatient: bool,
        outcome: PendingResult,
    ) -> Flow[None]:
        world = self.world
        reported = "doubt"
        record: DecisionRecord | None = None
        # One of the application's own statements may have waited past the deadline.
        slept, due = self.slept, max(gtid.deadline, world.seconds() + self.skew)
        sessions: dict[str, Any] = {
            enlisted.name: database_of(enlisted).session_of(enlisted.branch)
            for enlisted in branches
            if enlisted.name != KAFKA
        }
        try:
            flow = commit(gtid, branches, self.log, self.name, write_set, self.enrollments)
            record = yield from (_resolving_at_decision(flow, outcome) if impatient else flow)
            reported = "committed"
        except AbortedError as error:
            reported = "aborted"
            own = [sessions.get(name) for name in world.self_committed.get(gtid.text, ())]
            broken = any(session is not None and session.broken for session in own)
            # Without a vote, the error does not mention a lost connection.
            if LOST in str(error) or ("the time was up before" in str(error) and broken):
                world.lost.add(gtid.text)
        except HeuristicOutcomeError as error:
            self._heuristic(gtid.text, error.others)
            reported = "heuristic"
        except NotYetAppliedError:
            reported = "committed"
        except InDoubtError:
            world.probes["in doubt"] += 1
        late = world.seconds() + self.skew - (self.slept - slept) / SECOND - due
        if late > LATE_SECONDS:
            world.report_violation(
                f"{gtid.text}: the application got the outcome {reported} {late:.1f} s after the deadline"
            )
        world.reported[gtid.text] = reported
        world.probes[f"told {reported}"] += 1
        world.note(self.name, f"told {reported} {gtid.text}")
        try:
            if record is not None:
                yield from invoke("log: amend", self.log, self.log.amend, [amended(record, done=True)])
        except QuorateError:
            world.probes["left to recovery"] += 1
        finally:
            for enlisted in branches:
                enlisted.participant.let_go(enlisted.branch)
        outcome.resolve(Done(reported))

    def _heuristic(self, gtid: str, outcomes: dict[str, str]) -> None:
        world = self.world
        for participant, what in outcomes.items():
            if participant == KAFKA and world.kafka is not None:
                world.kafka.alerts.add(gtid)
                justified = gtid in world.kafka.abandoned
            else:
                justified = world.ended_outside_protocol(gtid) or (gtid, participant) in world.failed_over
            # This false alarm is a limit in docs/fix/transactions-recovery.md.
            justified |= world.options["second_service"] and gtid in world.undeleted
            if not justified and gtid not in world.undecided:
                world.report_violation(f"heuristic: {gtid}: {participant} {what}")

    # ---- recovery

    def _sweep_periodically(self, until: int) -> Flow[None]:
        every = self.world.options["sweep_every"] / SECOND
        while self.world.scheduler.now < until:
            yield from sleep(every)
            try:
                time = self.world.seconds() + self.skew
                if (yield from claim_sweep(self.log, self.participants, self.name, time, every)):
                    yield from self.sweep()
            except QuorateError:
                continue

    def sweep(self) -> Flow[SweepReport]:
        keep = self.world.options["keep"] / SECOND
        uncompared: dict[str, str] = {}
        if self._losses is not None:
            if lost := {gtid.text for gtid in (yield from self._losses.own_commits())} - self.world.undecided.keys():
                self.world.report_violation(f"false alarm: the log has lost {sorted(lost)}")
            # A branch that an operator has committed before the decision looks like one whose decision is lost.
            if "by_hand" not in self.world.options["enabled"]:
                uncompared = yield from self._losses.witnesses(self.participants, self.name)
        keep = math.inf if uncompared else keep
        report = yield from sweep(self.participants, self.log, SPACE, self.name, keep=keep)
        report.unreachable |= uncompared
        self.world.probes["swept"] += 1
        self.world.probes["recovery committed"] += len(report.committed)
        self.world.probes["recovery aborted"] += len(report.aborted)
        self.world.probes["forgotten"] += report.forgotten
        for gtid, participant, what in report.heuristic:
            self._heuristic(gtid, {participant: what})
        for record in report.restores:
            self.world.probes["failover: noticed by a mark"] += 1
            # An old copy of the log writes marks too, which the real log rightly does not know.
            if record.heuristic.keys() - self.world.replaced and "old_log" not in self.world.options["enabled"]:
                self.world.report_violation(f"false alarm: {record.heuristic}")
        for gtid, _, what in report.unresolved:
            if what == MISSING and gtid not in self.world.undecided:
                self.world.report_violation(f"false alarm: the log has lost {gtid}")
        if self.world.kafka is not None:
            self.world.kafka.alerts.update(gtid for gtid, participant in report.unknown if participant == KAFKA)
        for orphan, why in report.orphaned.items():
            doubtful = why.endswith(DOUBTFUL)
            self.world.probes["doubtful"] += doubtful
            committed = any(gtid == orphan.text for gtid, _ in self.world.prepared_again)
            if doubtful or committed or self.world.ended_outside_protocol(orphan.text):
                operator = Operator(self.participants, self.log, SPACE, "operator")
                with suppress(QuorateError):
                    yield from operator.force(orphan, Decision.COMMIT if committed else Decision.ABORT, "see the data")
        self.reports.append(report)
        return report


def _resolving_at_decision(flow: Flow[DecisionRecord | None], outcome: PendingResult) -> Flow[DecisionRecord | None]:
    """Run a commit, and resolve ``outcome`` as soon as the log has stored COMMIT.

    This models an asyncio consumer that stops waiting for its commit, which continues in the background.
    """

    def observer(point: str, step: Flow[Any]) -> Flow[Any]:
        result = yield from step
        if point == "log: decide" and result.decision is Decision.COMMIT:
            outcome.resolve(Done("committed"))
        return result

    return observed(flow, observer)
