"""The databases and the store of a two-phase commit run, and the invariants that must hold."""

import json
import math
from typing import Any

from lab.simulation.engine import trace as kinds
from lab.simulation.engine import world
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.transactions.kafka_invariants import KafkaInvariants
from lab.simulation.transactions.log_tables import LogTables
from lab.simulation.transactions.mysql import SimMySQL
from lab.simulation.transactions.servers import EPOCH, BranchObserver, SimDatabase, SimMariaDB, SimPostgres
from lab.simulation.transactions.store import SimStore
from quorate.common.time_units import SECOND
from quorate.servers.kv.protocol.decisions import DecisionKeys, prefix_of
from quorate.transactions.database_log.sql import DECISIONS, REGISTERS, PostgresDialect, XaDialect
from quorate.transactions.gtid import parse
from quorate.transactions.protocol.records import Decision, DecisionRecord, unpack

SPACE = "sim"


class World(world.World):
    """The simulated databases and store of one run, with the checks of their invariants."""

    def __init__(self, seed: int, options: dict[str, Any], keep_trace: bool) -> None:
        super().__init__(seed, options, keep_trace)
        enabled = options["enabled"]
        delay = options["delay"]
        observer = BranchObserver(self.ended)
        self.servers: list[SimDatabase] = []
        for number in range(options["postgres"]):
            postgres = SimPostgres(f"pg{number}", self.scheduler, RandomStream(seed, f"pg{number}"), delay, observer)
            postgres.deferred_failures = options["no_rate"] if "votes_no" in enabled else 0.0
            self.servers.append(postgres)
        kind = SimMySQL if options["mysql"] else SimMariaDB
        for number in range(options["mariadb"]):
            self.servers.append(kind(f"my{number}", self.scheduler, RandomStream(seed, f"my{number}"), delay, observer))
        late_errors = options["late_error_rate"] if "late_errors" in enabled else 0.0
        for server in self.servers:
            server.late_errors = late_errors
            server.resets = options["reset_rate"] if "reset" in enabled else 0.0
            server.slow = options["slow_rate"] if "slow" in enabled else 0.0
        self.store = SimStore(self.scheduler, RandomStream(seed, "store"), delay)
        self.store.loss_rate = options["loss_rate"] if "lost_answers" in enabled else 0.0
        self.store.late_errors = late_errors
        self.store.late = options["late_rate"] if "late_writes" in enabled else 0.0
        self.store.locked = options["no_rate"] if "locked" in enabled else 0.0
        self.kafka = KafkaInvariants(self, self.record) if options["kafka"] else None
        if self.kafka is not None:
            self.store.observer = self.kafka.observe
        self.shared_servers = self.servers[:-1] if self.kafka is None else self.servers
        """The participants of the second service."""
        self.log_server: SimDatabase | None = None
        self.log_tables: LogTables | None = None
        if options["log_in"]:
            self._place_log(options["log_in"] == "postgres")
        self.overdue = 0
        """The number of transactions that were not finished by their deadline."""
        self.wrote: dict[str, list[str]] = {}
        """For each transaction, the servers that it wrote to before its commit began."""
        self.reported: dict[str, str] = {}
        self.outcomes: dict[tuple[str, str], bool] = {}
        """For each (transaction, server), whether the branch was committed."""
        self.manual_outcomes: dict[tuple[str, str], bool] = {}
        """For each branch that an operator ended manually, whether it was committed."""
        self.self_committed: dict[str, list[str]] = {}
        """For each transaction, the servers at which the application committed on its own connection."""
        self.lost: set[str] = set()
        """The transactions whose vote could not be requested because a connection was lost."""
        self.failed_over: dict[tuple[str, str], bool] = {}
        """For each branch that a failover has lost, whether a commit of it must be reported as lost."""
        self.replaced: set[str] = set()
        """The servers that have failed over."""
        self.undecided: dict[str, bool] = {}
        """For each transaction whose decision a failover has lost, whether the new primary's log is older than it."""
        self.undeleted: set[str] = set()
        """The transactions whose deleted decision a failover has brought back. Their witnesses may be gone."""
        self.lost_unprepared: set[str] = set()
        """The transactions whose commit in one phase a failover has lost."""
        self.prepared_again: set[tuple[str, str]] = set()
        """The committed branches that a failover has brought back as prepared."""
        self.with_write_set: set[str] = set()
        """The transactions that write a key together with their decision."""

    def _place_log(self, in_postgres: bool) -> None:
        """Put the decision log into the first server of that kind, or else into the first of all."""
        server = self.log_server = max(self.servers, key=lambda one: isinstance(one, SimPostgres) == in_postgres)
        server.log = self.log_tables = LogTables(PostgresDialect if isinstance(server, SimPostgres) else XaDialect)
        server.log.observer = self.store.observer

    def seconds(self) -> float:
        return EPOCH + self.scheduler.now / SECOND

    def note(self, where: str, text: str) -> None:
        self.trace.note(self.scheduler.now, kinds.CLIENT, where, text=text)

    def record(self, gtid: str) -> DecisionRecord | None:
        if self.log_tables is not None:
            return self.log_tables.record(gtid)
        keys = DecisionKeys(prefix_of(SPACE), gtid)
        item = self.store.items.get(keys.key) or self.store.items.get(keys.settled)
        return None if item is None else unpack(item.value)

    def end_manually(self, server: SimDatabase, number: int, committed: bool) -> None:
        """Let an operator commit or roll back a prepared branch manually."""
        found = server.endable()
        if found:
            txn = found[number % len(found)]
            gtid = txn.name.partition("/")[0]
            self.manual_outcomes[gtid, server.name] = committed
            self.probes[f"by hand: {'committed' if committed else 'rolled back'}"] += 1
            self.note("operator", f"{'commits' if committed else 'rolls back'} {txn.name}")
            server.end(txn, committed)

    def fail_over(self, server: SimDatabase, replica: dict[str, Any]) -> None:
        """Crash a server and promote its replica. A commit in one phase is lost silently, like any plain commit."""
        self.trace.note(self.scheduler.now, kinds.CRASH, server.name, text="failover")
        server.crash()
        committed = server.committed - replica["committed"]
        lost = sorted((committed | server.txns.keys()) - replica["txns"].keys())
        server.promote(replica)
        self.replaced.add(server.name)
        self.lost_unprepared |= {name.partition("/")[0] for name in server.unprepared[replica["unprepared"] :]}
        if server.log is not None:
            self.probes["failover: of the log"] += 1
            values = [row[2] for row in replica["tables"][1][REGISTERS] if row[0].endswith("/server")]
            created = json.loads(values[0])["created"] if values else math.inf
            self.undeleted |= {row[0] for row in replica["tables"][1][DECISIONS] if self.record(row[0]) is None}
            for text in server.log.promote(replica["tables"]):
                gtid = parse(text)
                assert gtid is not None
                self.undecided[text] = created <= gtid.began and self.undecided.get(text, True)
            if self.kafka is not None:
                self.kafka.entries_lost = True
        for name in server.txns:
            key = (name.partition("/")[0], server.name)
            self.outcomes.pop(key, None)
            if name in committed:
                self.prepared_again.add(key)
                self.probes["failover: prepared again"] += 1
        for name in lost:
            gtid = parse(name.partition("/")[0])
            assert gtid is not None
            # A replica that lags by more than the retention loses commits that are forgotten already.
            self.failed_over[gtid.text, server.name] = self.seconds() < gtid.deadline + self.options["keep"] / SECOND

    def ended_outside_protocol(self, gtid: str) -> bool:
        """Return whether an operator or the application itself has ended a branch of the transaction."""
        return gtid in self.self_committed or any(gtid == named for named, _ in self.manual_outcomes)

    # ---- invariants

    def ended(self, server: SimDatabase, name: str, committed: bool, prepared: bool) -> None:
        """Check the end of a branch that wrote data against the decision log."""
        gtid = name.partition("/")[0]
        self.trace.note(
            self.scheduler.now, kinds.COMMIT, server.name, text=f"{gtid} {'committed' if committed else 'rolled back'}"
        )
        if (gtid, server.name) in self.outcomes:
            self.report_violation(f"{gtid}: its branch at {server.name} was ended twice")
        self.outcomes[gtid, server.name] = committed
        if not prepared or (gtid, server.name) in self.manual_outcomes or gtid in self.undecided:
            return
        self.probes["prepared and committed" if committed else "prepared and rolled back"] += 1
        record = self.record(gtid)
        if (gtid, server.name) in self.prepared_again:
            if not committed:
                self.report_violation(f"{gtid}: {server.name} rolled back a branch that it had committed before")
            return
        if committed and (record is None or record.decision is not Decision.COMMIT):
            stands = "nothing" if record is None else "ABORT"
            self.report_violation(f"{gtid}: {server.name} committed, and the decision log has {stands}")
        if not committed and record is not None and record.decision is Decision.COMMIT:
            self.report_violation(f"{gtid}: {server.name} rolled back, and the decision is COMMIT")

    def check_final_state(self) -> None:
        """Check that each transaction is atomic and matches its reported outcome, and that nothing is left over."""
        for (gtid, where), committed in self.manual_outcomes.items():
            self._check_manual_outcome(gtid, where, committed)
        for gtid, servers in self.self_committed.items():
            self._check_self_commit(gtid, servers[0])
        for (gtid, where), retained in self.failed_over.items():
            if (
                retained
                and gtid not in self.undecided
                and (self.reported.get(gtid) == "committed" or self._followed_a_commit(gtid))
            ):
                record = self.record(gtid)
                if record is None or where not in record.heuristic:
                    self.report_violation(f"{gtid}: a failover has lost its branch at {where}, without a report")
                self.probes["failover: lost and reported"] += 1
        for gtid, created in self.undecided.items():
            if created:
                self._check_lost_decision(gtid)
        damaged = {gtid for gtid, _ in self.failed_over} | self.undecided.keys() | self.lost_unprepared
        for gtid, servers in self.wrote.items():
            if self.ended_outside_protocol(gtid) or gtid in damaged:
                continue
            ends = {name: self.outcomes.get((gtid, name)) for name in servers}
            if gtid in self.with_write_set:
                ends["store"] = f"ride/{gtid}".encode() in self.store.items
            reported = self.reported.get(gtid, "nothing")
            if len(set(ends.values())) > 1:
                self.report_violation(f"{gtid}: split: {ends}")
            elif reported == "committed" and not all(ends.values()):
                self.report_violation(f"{gtid}: the application got 'committed', but the branches are {ends}")
            elif reported == "aborted" and any(ends.values()):
                self.report_violation(f"{gtid}: the application got 'aborted', but the branches are {ends}")
        for server in self.servers:
            if server.left():
                self.report_violation(f"{server.name} still has the branches {', '.join(server.left())}")
        left = self.unfinished()
        if left:
            self.report_violation(f"unfinished decisions: {', '.join(left)}")

    def _check_lost_decision(self, gtid: str) -> None:
        """Check that a transaction is listed if its decision is lost, and another participant has committed it."""
        assert self.log_server is not None
        home = self.log_server.name
        kept = [at for at in self.wrote[gtid] if self.outcomes.get((gtid, at)) and (gtid, at) not in self.failed_over]
        if self.kafka is not None and any(value.startswith(gtid.encode()) for value in self.kafka.cluster.published):
            kept.append("kafka")
        record = self.record(gtid)
        for where in sorted(set(kept) - {home}):
            if record is None or home not in record.heuristic:
                self.report_violation(f"{gtid}: {where} has committed, and a failover has lost its decision silently")
            else:
                self.probes[
                    f"failover: decision restored {'from a witness' if record.reason else 'by its coordinator'}"
                ] += 1

    def _check_self_commit(self, gtid: str, where: str) -> None:
        """Check that an application that committed a branch itself gets a heuristic error.

        An application that lost a connection is exempt.
        """
        partly_committed = any(committed for (named, _), committed in self.outcomes.items() if named == gtid)
        reported = self.reported.get(gtid, "nothing")
        if partly_committed and reported in ("aborted", "committed") and gtid not in self.lost:
            self.report_violation(f"{gtid}: {where} was committed by the application, which then got {reported!r}")
        if reported == "heuristic":
            self.probes["told of a commit behind our back"] += 1

    def _check_manual_outcome(self, gtid: str, server: str, committed: bool) -> None:
        """Check the record of a manually ended branch.

        It must list the branch as heuristic exactly if the branch's outcome contradicts the decision.

        Such a record must be kept. If there is no record, then either no decision had to be published, or the
        transaction was aborted and all its branches were notified at once.
        """
        record = self.record(gtid)
        if record is None:
            if not committed and self._followed_a_commit(gtid):
                self.report_violation(f"{gtid}: {server} was rolled back manually, but the COMMIT record was deleted")
            return
        against = committed is not (record.decision is Decision.COMMIT)
        reported = server in record.heuristic
        kept = record.branch(server)
        # PostgreSQL cannot report the outcome without the transaction id, which is unknown if the prepare was never
        # seen.
        can_tell = (
            record.decision is Decision.COMMIT or not server.startswith("pg") or (kept is not None and kept.token)
        )
        if against and not reported and can_tell:
            self.report_violation(f"{gtid}: the manual outcome at {server} is missing from the record: {record}")
        if against and reported:
            self.probes[f"heuristic, {record.decision.value}"] += 1
        if reported and not against:
            self.report_violation(
                f"{gtid}: {server} was ended manually as decided, but the record lists it as heuristic: {record}"
            )

    def _followed_a_commit(self, gtid: str) -> bool:
        """Return whether a decision committed some branch, rather than an operator or the application."""
        return any(
            committed and (gtid, at) not in self.manual_outcomes and at not in self.self_committed.get(gtid, ())
            for (named, at), committed in self.outcomes.items()
            if named == gtid
        )

    def unfinished(self) -> list[str]:
        """Return the transactions whose records are not marked as done.

        A coordinator that records its completion late recreates a deleted record, but as done.
        """
        records = [unpack(item.value) for key, item in self.store.items.items() if b"/d/" in key]
        if self.log_tables is not None:
            records = self.log_tables.unsettled()
        return [record.gtid.text for record in records if not record.done and not self.is_unknown(record.gtid.text)]

    def is_unknown(self, gtid: str) -> bool:
        """Return whether Kafka can no longer show the transaction's outcome, so that recovery cannot finish it."""
        return self.kafka is not None and (self.kafka.is_unknown(gtid) or gtid in self.undecided)
