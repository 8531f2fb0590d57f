"""Models of PostgreSQL and MariaDB, limited to two-phase commit.

They reproduce behavior observed in the real servers: votes that only a command tag reports, branches that only their
owner can end, and commits that are acknowledged but lost.

They understand the statements that the adapters send, and ``write``, which stands for the application's work. That work
is a flag on the branch, and the checker verifies its outcome.
"""

import re
from collections.abc import Callable, Sequence
from copy import copy
from operator import eq, ge, lt
from typing import Any

from lab.simulation.engine.scheduler import RandomStream, Scheduler
from lab.simulation.transactions.executor import PendingResult
from lab.simulation.transactions.log_tables import LogTables, is_for_log
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.sql import session as sessions
from quorate.sql.session import SqlError, StatementResult
from quorate.transactions.errors import ConnectionBrokenError
from quorate.transactions.gtid import parse
from quorate.transactions.participants.postgres_history import STATE
from quorate.transactions.participants.postgres_witnesses import PROCEDURE
from quorate.transactions.participants.postgres_witnesses import TABLE as WITNESS_TABLE
from quorate.transactions.protocol.flow import Done, Failed

EPOCH = 1_700_000_000.0
"""The Unix time at the start of a run, in seconds."""
ACTIVE, PREPARED, ENDED = "active", "prepared", "ended"


class DatabaseTransaction:
    """A transaction branch in a database.

    Attributes:
        name: the branch's gid or xid.
        owner: the id of the connection that it is bound to, or 0.
    """

    def __init__(self, name: str, lock: str, owner: int) -> None:
        self.name = name
        self.lock = lock
        self.owner = owner
        self.state = ACTIVE
        self.number = 0
        self.wrote = False
        """Whether the application wrote in it."""
        self.effect = False
        """Whether the application did work that assigns no transaction id, such as a write to a foreign table."""
        self.witness = False
        """Whether the adapter inserted its own witness row."""
        self.failed = False
        self.kind = 0
        """The kind of the witness row."""
        self.releasing = False
        """Whether the owner has disconnected and the server is about to release the branch."""
        self.lost = False
        """Whether the server lists the branch as ended although it is still prepared in the storage engine."""


class BranchObserver:
    """Holds the callback for each end of a branch: ``on_end(server, branch name, committed, was prepared)``."""

    def __init__(self, on_end: Callable[[SimDatabase, str, bool, bool], None]) -> None:
        self.on_end = on_end


class SimDatabase:
    """The parts that both databases share: connections, delays, crashes and branches."""

    replicated: tuple[str, ...] = ("committed",)
    """The attributes that a replica has a copy of, besides the prepared branches."""

    def __init__(
        self, name: str, scheduler: Scheduler, stream: RandomStream, delay: int, observer: BranchObserver
    ) -> None:
        self.name = name
        self.scheduler = scheduler
        self.stream = stream
        self.delay = delay
        self.observer = observer
        self.up = True
        self.sessions: dict[int, SimSession] = {}
        self.txns: dict[str, DatabaseTransaction] = {}
        """The active and prepared branches, by name."""
        self.committed: set[str] = set()
        """The names of the branches that were prepared and committed."""
        self.marks: dict[str, int] = {}
        """The latest mark of each series."""
        self.unprepared: list[str] = []
        """The names of the branches that were committed without a prepare, in that order."""
        self._incarnation = 0
        self.silent = False
        """Whether the server is frozen. Requests are then held until it resumes."""
        self._held: list[tuple[Callable[..., None], tuple[Any, ...]]] = []
        self.resets = 0.0
        self.slow = 0.0
        self.late_errors = 0.0
        """The probability that a request takes effect and then gets an error, as after a late cancel request."""
        self._issued = 0
        self.log: LogTables | None = None
        """The tables of the decision log, if it is in this database."""

    # ---- connections

    def connect(self) -> PendingResult:
        pending = PendingResult()
        self.scheduler.after(2 * self._delay(), self._receive, self._connected, pending)
        return pending

    def _receive(self, act: Callable[..., None], *arguments: Any) -> None:
        if self.silent:
            self._held.append((act, arguments))
        else:
            act(*arguments)

    def freeze(self, duration: int) -> None:
        if self.up and not self.silent:
            self.silent = True
            self.scheduler.after(duration, self.resume)

    def resume(self) -> None:
        """Unfreeze the server, and handle the held requests."""
        self.silent = False
        held, self._held = self._held, []
        for act, arguments in held:
            act(*arguments)

    def _connected(self, pending: PendingResult) -> None:
        if not self.up:
            pending.resolve(Failed(ConnectionBrokenError(f"{self.name} is down")))
            return
        self._issued += 1
        session = SimSession(self, self._issued)
        self.sessions[session.id] = session
        pending.resolve(Done(session))

    def _delay(self) -> int:
        slow = 200 if self.slow and self.stream.chance(self.slow) else 1
        return 1 + self.stream.around(self.delay) * slow

    def send(self, session: SimSession, statement: str) -> PendingResult:
        pending = PendingResult(self.name, statement)
        session.in_flight = True
        broken = self.resets and self.stream.chance(self.resets)
        if broken and self.stream.chance(0.5):
            # The statement never arrives.
            self.scheduler.after(self._delay(), self._break, session, pending)
            return pending
        at = max(self.scheduler.now + self._delay(), session.last_arrival + 1)
        session.last_arrival = at
        self.scheduler.at(at, self._receive, self._arrive, session, statement, pending, bool(broken))
        return pending

    def _break(self, session: SimSession, pending: PendingResult) -> None:
        session.broken = True
        pending.exchange = None  # No response arrives.
        pending.resolve(Failed(ConnectionBrokenError("the connection was reset")))
        self.end_session(session)

    def _arrive(self, session: SimSession, statement: str, pending: PendingResult, broken: bool) -> None:
        if not self.up or session.id not in self.sessions:
            session.broken = True
            self.scheduler.after(
                self._delay(), pending.resolve, Failed(ConnectionBrokenError("the connection is lost"))
            )
            return
        pending.show_arrival()
        result: Done[Any] | Failed
        try:
            result = Done(self.execute(session, statement))
            if self.late_errors and self.stream.chance(self.late_errors):
                raise self.cancel(session)
        except (SqlError, ConnectionBrokenError) as error:
            result = Failed(error)
        pending.show_response(result)
        if broken:
            self.scheduler.after(self._delay(), self._break, session, pending)
            return
        self.scheduler.after(self._delay(), self._replied, session, pending, result)

    def _replied(self, session: SimSession, pending: PendingResult, result: Done[Any] | Failed) -> None:
        if session.broken or not self.up:
            session.broken = True
            pending.exchange = None  # The response is lost.
            result = Failed(ConnectionBrokenError("the connection is lost"))
        session.in_flight = False
        pending.resolve(result)

    def client_closed(self, session: SimSession) -> None:
        """Handle a close by the client. The server sees it after everything that was sent before."""
        at = max(self.scheduler.now + self._delay(), session.last_arrival + 1)
        self.scheduler.at(at, self._receive, self.end_session, session)

    def end_session(self, session: SimSession) -> None:
        if self.sessions.pop(session.id, None) is None:
            return
        for txn in list(self.txns.values()):
            if txn.owner == session.id:
                self.abandoned(txn)

    def abandoned(self, txn: DatabaseTransaction) -> None:
        """Handle a branch whose connection is gone."""
        if txn.state == ACTIVE:
            self.end(txn, False)
        else:
            txn.owner = 0

    def _on_marks(self, request: str) -> StatementResult:
        """Select the marks, or store one in place of the earlier ones."""
        if stored := re.search(r"values \(-(\d+), (\S+),", request, re.IGNORECASE):
            self.marks[stored[2]] = max(self.marks.get(stored[2], 0), int(stored[1]))
            return StatementResult("INSERT 0 1")
        return StatementResult("SELECT", [(mark,) for series, mark in self.marks.items() if series in request])

    def endable(self) -> list[DatabaseTransaction]:
        """Return the branches that an operator could end manually: listed as prepared, and without an owner."""
        if not self.up:
            return []
        return [
            txn
            for txn in self.txns.values()
            if txn.state == PREPARED and txn.wrote and not (txn.owner or txn.releasing or txn.lost)
        ]

    # ---- crash and restart

    def crash(self) -> None:
        self.up = False
        self._incarnation += 1
        for session in self.sessions.values():
            session.broken = True
        self.sessions.clear()
        for txn in list(self.txns.values()):
            if txn.state == ACTIVE:
                self.end(txn, False)
            else:
                txn.owner = 0
                txn.releasing = txn.lost = False
        self.resume()

    def restart(self) -> None:
        self.up = True

    def replica(self) -> dict[str, Any]:
        """Return the state of an asynchronous replica that receives nothing from now on."""
        prepared = {name: copy(txn) for name, txn in self.txns.items() if txn.state == PREPARED}
        log = None if self.log is None else self.log.replica()
        state = {"txns": prepared, "tables": log, "unprepared": len(self.unprepared)}
        return state | {name: copy(getattr(self, name)) for name in self.replicated}

    def promote(self, replica: dict[str, Any]) -> None:
        """Replace the crashed server's state by that of a replica."""
        vars(self).update({name: replica[name] for name in ("txns", *self.replicated)})
        for txn in self.txns.values():
            txn.owner, txn.lock = 0, ""
            txn.releasing = txn.lost = False

    # ---- branches

    def end(self, txn: DatabaseTransaction, committed: bool) -> None:
        prepared = txn.state == PREPARED
        txn.state = ENDED
        del self.txns[txn.name]
        self.record_outcome(txn, committed)
        if prepared and committed:
            self.committed.add(txn.name)
        elif committed:
            self.unprepared.append(txn.name)
        if txn.wrote or txn.effect:
            self.observer.on_end(self, txn.name, committed, prepared)

    def record_outcome(self, txn: DatabaseTransaction, committed: bool) -> None:
        raise NotImplementedError

    def transaction_of(self, session: SimSession) -> DatabaseTransaction | None:
        for txn in self.txns.values():
            if txn.owner == session.id:
                return txn
        return None

    def execute(self, session: SimSession, statement: str) -> StatementResult:
        raise NotImplementedError

    def cancel(self, session: SimSession) -> SqlError:
        """Cancel a request that has been executed, and return its error."""
        raise NotImplementedError

    def left(self) -> Sequence[str]:
        """Return the names of the branches that have not ended."""
        return list(self.txns)


class SimSession:
    """A connection to a simulated database, with the interface of a driver session."""

    blocks = False
    is_own = False
    returns_all_rows = True
    was_busy = False
    backend = 0

    def __init__(self, server: SimDatabase, id_: int) -> None:
        self.connection = self
        self.server = server
        self.id = id_
        self.broken = False
        self.in_flight = False
        """Whether a response is outstanding. The connection is unusable until it arrives."""
        self.last_arrival = 0
        self.status = sessions.IDLE
        self.attached = False
        self.lock = ""
        """The advisory lock that the session holds outside its transactions."""
        self.mark = ""
        """The value of the session's marker setting outside a transaction."""
        self.has_sent_end = False
        """Whether the branch has sent a statement of its own that ends it."""

    def execute(self, statement: str) -> PendingResult:
        if self.broken:
            raise ConnectionBrokenError("the connection is lost")
        self.has_sent_end |= statement in ("commit", "rollback")
        return self.server.send(self, statement)

    def state(self) -> str:
        if self.broken or self.in_flight:
            return sessions.BROKEN
        return sessions.OPEN if self.attached and isinstance(self.server, SimMariaDB) else self.status

    def begin_options(self) -> str:
        return ""

    def reported(self, setting: str) -> str:
        """Report only the value at the login, and no changes."""
        return "off"

    def may_have_sent_end(self) -> bool:
        return self.has_sent_end

    def may_have_reconnected(self, backend: int) -> bool:
        return False

    def attach(self) -> None:
        self.attached, self.has_sent_end = True, False

    def detach(self) -> None:
        self.attached = False

    def disconnect(self) -> None:
        if not self.broken:
            self.broken = True
            self.server.client_closed(self)

    close = disconnect


_MARKS = re.compile(r"select -until|values \(-", re.IGNORECASE)
_GID = re.compile(r"'(q\.[^']+)'")


class SimPostgres(SimDatabase):
    """The model of PostgreSQL."""

    replicated = ("committed", "_number", "_ended", "_lsn", "witnesses", "marks")

    def __init__(
        self, name: str, scheduler: Scheduler, stream: RandomStream, delay: int, observer: BranchObserver
    ) -> None:
        super().__init__(name, scheduler, stream, delay, observer)
        self._number = 1000
        self._flushed = self._number
        """The highest transaction id that is not reused after a crash. A commit or prepare flushes all earlier ids."""
        self._lsn = self._replayed = 0
        """The end of the WAL, which counts the votes, and its end after the last recovery."""
        self._forks: list[int] = []
        """The end of each earlier timeline."""
        self._ended: dict[int, bool] = {}
        self.deferred_failures = 0.0
        self.witnesses: dict[str, int] = {}
        """The committed witness rows: the deadline in Unix milliseconds for each transaction."""

    def record_outcome(self, txn: DatabaseTransaction, committed: bool) -> None:
        if committed and txn.witness:
            gtid = txn.name.partition("/")[0]
            self.witnesses[gtid] = _until(gtid)
        if txn.number:
            self._ended[txn.number] = committed
            if committed and txn.wrote:
                self._flushed = self._number

    def crash(self) -> None:
        super().crash()
        self._replayed = self._lsn
        for number in range(self._flushed + 1, self._number + 1):
            self._ended.pop(number, None)
        self._number = self._flushed

    def promote(self, replica: dict[str, Any]) -> None:
        super().promote(replica)
        prepared = {txn.number for txn in self.txns.values()}
        self._ended = {number: False for number in range(self._number + 1) if number not in prepared} | self._ended
        self._flushed, self._replayed = self._number, self._lsn
        self._forks.append(self._lsn)

    def _position(self) -> str:
        return f"{self._incarnation}:{len(self._forks) + 1:08X}:0/{self._lsn:X}"

    def abandoned(self, txn: DatabaseTransaction) -> None:
        super().abandoned(txn)
        txn.lock = ""

    def execute(self, session: SimSession, statement: str) -> StatementResult:
        found = self._execute(session, statement)
        txn = self.transaction_of(session)
        session.status = sessions.IDLE if txn is None else sessions.FAILED if txn.failed else sessions.OPEN
        return found

    def cancel(self, session: SimSession) -> SqlError:
        txn = self.transaction_of(session)
        if txn is not None:
            txn.failed, session.status = True, sessions.FAILED
        return SqlError("canceling statement due to user request (57014)", "57014")

    def _execute(self, session: SimSession, statement: str) -> StatementResult:
        txn = self.transaction_of(session)
        # The cursor that forbids a commit is not modeled, because an application can close it.
        statement = statement.replace("close quorate_branch; ", "")
        verb = statement.split(" ", 1)[0]
        if self.log is not None and is_for_log(statement):
            if not statement.endswith("; commit"):
                return self.log.execute(statement)
            return self._commit_with_decision(self.log, session, txn, statement)
        if _MARKS.search(statement):
            return self._on_marks(statement)
        if WITNESS_TABLE in statement:
            return self._on_witnesses(statement.rpartition("; ")[2])
        if txn is not None and f"call {PROCEDURE}(" in statement:
            txn.witness = True
        if statement.startswith(STATE):
            query = statement.removeprefix(f"{STATE}; ")
            found = self._query(query).rows if query.startswith("select") else ()
            return StatementResult("SELECT", [(f"{self._position()}:1", f"0/{self._replayed:X}", "f", "t"), *found])
        if statement.startswith("begin"):
            name = _GID.findall(statement)[-1]
            session.lock = statement.partition("pg_advisory_lock_shared(")[2].partition(")")[0]
            session.mark = f"{name} rolled back"
            self.txns[name] = DatabaseTransaction(name, "", session.id)
            return StatementResult("SET")
        if verb == "write" and txn is not None:
            self._number += 1
            txn.wrote, txn.number = True, self._number
            return StatementResult("UPDATE 1")
        if statement == "effect" and txn is not None:
            txn.effect = True
            return StatementResult("INSERT 0 1")
        if statement == "fail":
            if txn is not None:  # It may have been ended on its own connection.
                txn.failed = True
            raise SqlError("division by zero (22012)", "22012")
        if statement.endswith("end)"):
            return self._undo(session, txn)
        if statement in ("commit", "rollback"):
            return StatementResult(self._end_locally(session, txn, statement == "commit"))
        query, _, prepare = statement.rpartition("; ")
        if "pg_current_xact_id()" in statement:
            rows = self._pre_prepare_query(session, txn, statement)
            return StatementResult(self._prepare(session, txn, prepare).tag if query else "SELECT 1", rows)
        if prepare.startswith("prepare transaction"):
            return StatementResult(self._prepare(session, txn, prepare).tag)
        if verb in ("commit", "rollback"):
            (name,) = _GID.findall(statement)
            prepared = self.txns.get(name)
            if prepared is None or prepared.state != PREPARED:
                raise SqlError(f'prepared transaction with identifier "{name}" does not exist (42704)', "42704")
            self.end(prepared, verb == "commit")
            return StatementResult(f"{verb.upper()} PREPARED")
        return self._query(statement)

    def _on_witnesses(self, statement: str) -> StatementResult:
        """Select or delete witness rows. The checks of the privileges have no condition on the deadline."""
        condition = re.search(r"until (=|>=|<) (\d+)", statement)
        if condition is None:
            return StatementResult("DELETE 0")
        compare, limit = {"=": eq, ">=": ge, "<": lt}[condition[1]], int(condition[2])
        found = [gtid for gtid, until in self.witnesses.items() if compare(until, limit)]
        if statement.startswith("select"):
            return StatementResult("SELECT", [(gtid,) for gtid in found if compare is ge or gtid in statement])
        for gtid in found:
            del self.witnesses[gtid]
        return StatementResult(f"DELETE {len(found)}")

    def _commit_with_decision(
        self, log: LogTables, session: SimSession, txn: DatabaseTransaction | None, statement: str
    ) -> StatementResult:
        self._pre_prepare_query(session, txn, statement)
        assert txn is not None
        try:
            if self.deferred_failures and self.stream.chance(self.deferred_failures):
                raise SqlError("insert violates a deferred foreign key (23503)", "23503")
            log.execute(statement)
        except SqlError:
            txn.failed = True
            raise
        return StatementResult(self._end_locally(session, txn, True))

    def _end_locally(self, session: SimSession, txn: DatabaseTransaction | None, committed: bool) -> str:
        """End the transaction without a decision, and return the command tag."""
        if txn is not None:
            committed = committed and not txn.failed
            session.mark = f"{txn.name} {'committed' if committed else 'rolled back'}"
            self.end(txn, committed)
        return "COMMIT" if committed else "ROLLBACK"

    def _undo(self, session: SimSession, txn: DatabaseTransaction | None) -> StatementResult:
        """Roll back, release the lock, and report how the transaction had ended before."""
        if txn is not None:
            self._end_locally(session, txn, False)
        session.lock = ""
        return StatementResult(f"SELECT {int(session.mark.endswith('committed'))}")

    def _pre_prepare_query(self, session: SimSession, txn: DatabaseTransaction | None, statement: str) -> list[Any]:
        """Move the lock to the transaction. Return a row with its previous id, if it had one, and its id now."""
        if txn is None or f"'{txn.name}'" not in statement:
            if txn is not None:
                txn.failed = True
            raise SqlError('unrecognized configuration parameter "quorate.ended" (42704)', "42704")
        if txn.failed:
            raise SqlError("current transaction is aborted (25P02)", "25P02")
        txn.lock, session.lock = session.lock, ""
        wrote = str(txn.number) if txn.number else None
        if not txn.number:
            self._number += 1
            txn.number = self._number
        self._lsn += 1
        return [(None, wrote, f"{txn.number} {self._position()}")]

    def _prepare(self, session: SimSession, txn: DatabaseTransaction | None, statement: str) -> StatementResult:
        (name,) = _GID.findall(statement)
        if txn is None or txn.failed:
            if txn is not None:
                self.end(txn, False)
            return StatementResult("ROLLBACK")
        if txn.effect:
            self.end(txn, False)
            raise SqlError("cannot PREPARE a transaction that has operated on foreign tables (0A000)", "0A000")
        if self.deferred_failures and self.stream.chance(self.deferred_failures):
            self.end(txn, False)
            raise SqlError("insert violates a deferred foreign key (23503)", "23503")
        assert txn.name == name
        txn.state, txn.owner = PREPARED, 0
        # For the session's settings, a prepare is a commit.
        session.mark = f"{name} committed"
        self._flushed = self._number
        return StatementResult("PREPARE TRANSACTION")

    def _query(self, statement: str) -> StatementResult:
        if statement.startswith("select current_setting"):
            # Report so many slots that no process waits for one: processes that die here would keep their slots.
            return StatementResult(
                "SELECT 1", [(1_000_000, "f", 150000, "db", "app", "f", "at once", str(self._incarnation), 0, "1")]
            )
        if statement.startswith("select gid"):
            rows = [(txn.name, str(txn.number), 0.0, "app") for txn in self.txns.values() if txn.state == PREPARED]
            return StatementResult("SELECT", rows)
        if statement.startswith("select pid"):
            high, low = (int(part) for part in re.findall(r"= (\d+)::bigint", statement))
            unsigned = high << 32 | low
            key = unsigned - (1 << 64) if unsigned >> 63 else unsigned
            owners = [txn.owner for txn in self.txns.values() if txn.owner and txn.lock == str(key)]
            owners += [session.id for session in self.sessions.values() if session.lock == str(key)]
            if "pg_terminate_backend" in statement:
                for owner in owners:
                    target = self.sessions[owner]
                    target.broken = True
                    self.scheduler.after(self._delay(), self.end_session, target)
            return StatementResult("SELECT", [(owner, "t") for owner in owners])
        if statement.startswith("select exists"):
            (name,) = _GID.findall(statement)[:1]
            known = self.txns.get(name)
            number = re.search(r"pg_xact_status\('(\d+)'", statement)
            status = statement.rpartition(", ")[2].strip("'")
            if number is not None:
                if int(number.group(1)) > self._number:
                    raise SqlError("transaction ID is in the future (22023)", "22023")
                ended = self._ended.get(int(number.group(1)))
                status = {None: "in progress", True: "committed", False: "aborted"}[ended]
            prepared = "t" if known is not None and known.state == PREPARED else "f"
            return StatementResult("SELECT 1", [(prepared, str(self._incarnation), status)])
        if statement.startswith("select pg_read_file"):
            history = "".join(f"{timeline}\t0/{end:X}\n" for timeline, end in enumerate(self._forks, 1))
            return StatementResult("SELECT 1", [(history,)])
        raise AssertionError(f"{self.name} does not understand {statement!r}")


_XID = re.compile(r"X'([0-9a-f]*)',X'([0-9a-f]*)',(\d+)")
_WRAPPING = re.compile(
    r"^BEGIN NOT ATOMIC |IF (CONCAT\(@@read_only|@@rpl_semi_sync|@quorate_wait).*?(END IF; )+(END$)?|; END$"
)
"""The start and end of a compound statement, and its checks for a read-only server, replication and a reconnect."""
_ROW = re.compile(r"VALUES \((\d+), X'([0-9a-f]*)', X'([0-9a-f]*)', \D*(\d)\)")
_LOCK = re.compile(r"'(quorate [0-9a-f]+)'")
_TIDIED = re.compile(r"until < (-?\d+) AND kind <> 2 OR kind = 2 AND until < \(UNIX_TIMESTAMP\(\) - (\d+)\) \* 1000")
_WHERE = re.compile(r"until = (\d+) AND gtrid = X'([0-9a-f]*)' AND branch = X'([0-9a-f]*)'")


class SimMariaDB(SimDatabase):
    """The model of MariaDB."""

    version = "10.11.19-MariaDB"
    replicated = ("committed", "witnesses", "marks")

    def __init__(
        self, name: str, scheduler: Scheduler, stream: RandomStream, delay: int, observer: BranchObserver
    ) -> None:
        super().__init__(name, scheduler, stream, delay, observer)
        self.witnesses: dict[str, int] = {}
        """The committed witness rows: the kind for each branch name."""
        self._checks: dict[str, int] = {}
        """The locks of the connections that are being checked."""
        self.loses = 0.0

    def record_outcome(self, txn: DatabaseTransaction, committed: bool) -> None:
        if committed and txn.witness:
            self.witnesses[txn.name] = txn.kind

    def abandoned(self, txn: DatabaseTransaction) -> None:
        if txn.state == ACTIVE:
            self.end(txn, False)
            return
        # The branch is listed at once, then its user lock is freed, and then the branch is released. An XA COMMIT in
        # this window can be lost.
        txn.releasing = True
        self.scheduler.after(self.stream.around(10 * MILLISECOND), self._unlocked, txn)

    def _unlocked(self, txn: DatabaseTransaction) -> None:
        txn.lock = ""
        self.scheduler.after(self.stream.around(10 * MILLISECOND), self._released, txn)

    def _released(self, txn: DatabaseTransaction) -> None:
        txn.releasing = False
        txn.owner = 0

    def execute(self, session: SimSession, statement: str) -> StatementResult:
        txn = self.transaction_of(session)
        statement = _WRAPPING.sub("", statement)
        if statement == "write" and txn is not None:
            txn.wrote = True
            return StatementResult("")
        if statement == "fail":
            raise SqlError("duplicate entry (1062)", "1062")
        if self.log is not None and is_for_log(statement):
            result = self.log.execute(statement)
            if "ONE PHASE" in statement:
                assert txn is not None
                self.end(txn, True)
            return result
        if _MARKS.search(statement):
            return self._on_marks(statement)
        named = _XID.search(statement)
        name = "" if named is None else xid_name(named.group(1), named.group(2))
        if "GET_LOCK" in statement and "XA START" in statement:
            lock = re.search(r"GET_LOCK\('([^']*)'", statement)
            assert lock is not None
            self.txns[name] = DatabaseTransaction(name, lock.group(1), session.id)
            return StatementResult("")
        if statement.startswith("SELECT CURRENT_USER()"):
            self._checks[_LOCK.findall(statement)[0]] = session.id
            return StatementResult("", [("app@%", session.id, 1)])
        if "XA END" in statement and _ROW.search(statement) is not None:
            return self._vote(txn, statement)
        if statement.startswith("XA") and "DO RELEASE_" in statement:
            if txn is None or txn.name != name:
                raise SqlError("XAER_NOTA: Unknown XID (1397)", "1397")
            self.end(txn, "XA COMMIT" in statement)
            return StatementResult("")
        if statement.startswith(("XA COMMIT", "XA ROLLBACK")):
            return self._end_from_other_session(name, statement)
        return self._query(statement)

    def cancel(self, session: SimSession) -> SqlError:
        return SqlError("Query execution was interrupted (1317)", "1317")

    def _vote(self, txn: DatabaseTransaction | None, statement: str) -> StatementResult:
        if txn is None:
            raise SqlError("XAER_NOTA: Unknown XID (1397)", "1397")
        if txn.name in self.witnesses:
            gtid = txn.name.partition("/")[0]
            raise SqlError(f"Duplicate entry '{gtid}' for key 'PRIMARY' (1062)", "1062")
        row = _ROW.search(statement)
        assert row is not None
        txn.kind = int(row.group(4))
        txn.witness = True
        if "XA PREPARE" in statement:
            txn.state = PREPARED
        else:
            self.end(txn, True)
        return StatementResult("")

    def _end_from_other_session(self, name: str, statement: str) -> StatementResult:
        txn = self.txns.get(name)
        if txn is None or txn.lost or txn.state != PREPARED or (txn.owner and not txn.releasing):
            raise SqlError("XAER_NOTA: Unknown XID (1397)", "1397")
        if txn.releasing:
            if self.stream.chance(0.5):
                raise SqlError("XAER_NOTA: Unknown XID (1397)", "1397")
            txn.lost = True
            return StatementResult("")
        self.end(txn, statement.startswith("XA COMMIT"))
        return StatementResult("")

    def _lock_owner(self, lock: str) -> int | None:
        owners = [txn.owner for txn in self.txns.values() if txn.lock == lock and txn.owner]
        checking = self._checks.get(lock)
        if checking in self.sessions:
            owners.append(checking)
        return owners[0] if owners else None

    def _query(self, statement: str) -> StatementResult:
        if _TIDIED.search(statement) is not None:
            for name in self._expired(statement):
                del self.witnesses[name]
            return StatementResult("")
        if listing := re.match(r"SELECT gtrid FROM \S+ WHERE until >= (\d+)", statement):
            gtids = [name.partition("/")[0] for name, kind in self.witnesses.items() if kind == 0]
            return StatementResult("", [(gtid.encode(),) for gtid in gtids if _until(gtid) >= int(listing[1])])
        if statement == "XA RECOVER":
            rows = []
            for txn in self.txns.values():
                if txn.state == PREPARED and not txn.lost:
                    gtid, _, branch = txn.name.partition("/")
                    rows.append((0x51524154, len(gtid), len(branch), (gtid + branch).encode()))
            return StatementResult("", rows)
        if statement.startswith("SELECT IS_USED_LOCK"):
            return StatementResult("", [tuple(map(self._lock_owner, re.findall(r"\('(.*?)'\)", statement)))])
        if statement.startswith("KILL"):
            target = self.sessions.get(int(statement.split()[1]))
            if target is None:
                raise SqlError("Unknown thread id (1094)", "1094")
            target.broken = True
            self.scheduler.after(self._delay(), self.end_session, target)
            return StatementResult("")
        row = _ROW.search(statement)
        if row is not None:
            name = xid_name(row.group(2), row.group(3))
            open_ = self.txns.get(name)
            if name not in self.witnesses and not (open_ is not None and open_.state == PREPARED):
                self.witnesses[name] = int(row.group(4))
            return StatementResult("")
        where = _WHERE.search(statement)
        if where is not None:
            name = xid_name(where.group(2), where.group(3))
            if "SELECT kind" in statement:
                return StatementResult("", [(self.txns[name].kind,)] if name in self.txns else [])
            there = self.witnesses.get(name) in (0, 2)
            if "READ UNCOMMITTED" in statement:
                open_ = self.txns.get(name)
                there = there or (open_ is not None and open_.state == PREPARED)
            return StatementResult("", [(int(there),)])
        if "UUID_SHORT" in statement:
            return StatementResult("", [(self._incarnation,)])
        if statement.startswith("SELECT VERSION"):
            return StatementResult("", [(self.version, "0", "0", "0", "app@%", "0")])
        if statement.startswith("SELECT CONCAT(TABLE_NAME"):
            return StatementResult("", [(1,)])
        if statement.startswith(("SELECT kind", "INSERT INTO `db`.quorate_txn SELECT", "SHOW ", "DO RELEASE_LOCK")):
            return StatementResult("")
        if statement.startswith(("SELECT t.TABLE_NAME", "DELETE")):
            return StatementResult("")
        raise AssertionError(f"{self.name} does not understand {statement!r}")

    def seconds(self) -> float:
        return EPOCH + self.scheduler.now / SECOND

    def _expired(self, statement: str) -> list[str]:
        """Return the names of the witness rows that the query in ``statement`` selects."""
        ((before, age),) = _TIDIED.findall(statement)
        alone = (self.seconds() - int(age)) * 1000
        return [
            name
            for name, kind in self.witnesses.items()
            if _until(name.partition("/")[0]) < (alone if kind == 2 else int(before))
        ]


def _until(text: str) -> int:
    """Return a transaction's deadline in Unix milliseconds."""
    gtid = parse(text)
    assert gtid is not None
    return round(gtid.deadline * 1000)


def xid_name(gtrid: str, branch: str) -> str:
    """Return the name of a branch from the hex digits of its xid."""
    return f"{bytes.fromhex(gtrid).decode()}/{bytes.fromhex(branch).decode()}"
