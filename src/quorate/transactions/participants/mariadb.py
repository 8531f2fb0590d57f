"""MariaDB as a participant: XA, with the workarounds that make its results reliable.

- While the connection that prepared a branch is open, no other can end the branch (XAER_NOTA). One that tries just
  after that connection broke may get OK, while the branch stays prepared, locked and unlisted until the server
  restarts. So each branch's connection holds a user lock that is named after the branch. ``IS_USED_LOCK`` shows the
  owner, and the lock is released only after the branch is detached. Before another connection ends a branch, it kills
  the owner and waits for it.
- XAER_NOTA does not say how a branch ended, and MariaDB keeps no outcomes. So each branch inserts a *witness row*,
  which exists if the branch committed. A fence inserts the same row first, so that a late prepare fails.
- Every branch is prepared, unless it was declared read-only. One that wrote nothing may hold locks that guard what the
  others write.
- Each step is one compound statement, and so one round trip.

Sources: MariaDB 10.11, "XA Transactions", "BEGIN NOT ATOMIC" and "GET_LOCK". Names are written as hex literals, because
XA statements take no parameters.
"""

import hashlib
from collections.abc import Mapping, Sequence
from functools import lru_cache

from quorate.errors import UsageError
from quorate.transactions.drivers import session as sessions
from quorate.transactions.drivers.session import (
    DEFAULT_OPTIONS,
    ActiveBranch,
    BranchOptions,
    Session,
    SqlError,
    StatementResult,
    guard_message,
)
from quorate.transactions.errors import ConnectionBrokenError, ParticipantError, UnknownBranchError, VotedNoError
from quorate.transactions.gtid import parse
from quorate.transactions.participants.database import DatabaseParticipant
from quorate.transactions.participants.mariadb_setup import MariaDBSetup
from quorate.transactions.participants.pool import Pool
from quorate.transactions.protocol.flow import Flow, now, sleep
from quorate.transactions.protocol.participant import Blocking, Branch, Outcome, Prepared, Vote, Waiter

FORMAT = 0x51524154
"""The format id of Quorate's xids: "QRAT"."""
WITNESS = "quorate_txn"
_NO_SUCH_XID = "1397"
_ROLLED_BACK = ("1402", "1213", "1614")
_DUPLICATE = "1062"
_LOCK_WAIT = "1205"
_NO_SUCH_TABLE = "1146"
_IN_TRANSACTION = ("1399", "1400")
_NO_SUCH_THREAD = "1094"
_NOT_ALLOWED = "1227"
STATEMENT_MAX = 200
FENCE_SECONDS = 5.0
_POLL_SECONDS = 0.01
_INNODB_SECONDS = 0.15
"""InnoDB's transaction tables repeat their result within 0.1 s (``CACHE_MIN_IDLE_TIME`` in its source)."""
BRANCH_ROW, FENCE_ROW, ALONE_ROW = 0, 1, 2
"""The kinds of witness rows: of a two-phase branch, of a fence, and of a one-phase commit."""
CLOCKS_SECONDS = 60
"""The maximum clock skew between a coordinator and the server."""
ALONE_SECONDS = 3 * CLOCKS_SECONDS
"""The time after its deadline, by the server's clock, for which the witness of a one-phase commit is kept.

Its coordinator stops querying it before then.
"""
TIDY_ROWS = 10_000


@lru_cache(256)
def _hex(text: str) -> str:
    return f"X'{text.encode().hex()}'"


def xid(branch: Branch) -> str:
    return f"{_hex(branch.gtid.text)},{_hex(branch.participant)},{FORMAT}"


def _until(branch: Branch) -> int:
    """Return the deadline in Unix milliseconds. It orders the witness rows by when they can be deleted."""
    return round(branch.gtid.deadline * 1000)


def lock_name(branch: Branch) -> str:
    """Return the quoted name of the branch's user lock. The limit for such a name is 64 characters."""
    digest = hashlib.blake2b(f"{branch.gtid.text}/{branch.participant}".encode(), digest_size=24).hexdigest()
    return f"'quorate {digest}'"


class MariaDBParticipant(DatabaseParticipant[ActiveBranch]):
    """The XA protocol for MariaDB.

    ``database`` holds the witness table. ``ignore_tables`` lists the tables that are known to be non-transactional.
    """

    kind = sessions.MARIADB
    # ``begin_on`` verifies that it really is the same server.
    identifies = "SELECT CONCAT_WS(' ', @@hostname, @@port, @@socket, @@datadir, @@pid_file, DATABASE())"
    bound_to_session = True
    unknown_for_now = True
    _setup: MariaDBSetup

    def __init__(self, name: str, pool: Pool, database: str, ignore_tables: Sequence[str] = ()) -> None:
        super().__init__(name, pool, database)
        self._table = f"`{self.database.replace('`', '``')}`.{WITNESS}"
        self._setup = MariaDBSetup(
            self.name,
            self.database,
            _hex(self.database),
            self._table,
            frozenset(ignore_tables),
            self._execute,
            self._execute_pooled,
        )
        self.warnings = self._setup.warnings

    # ---- Begin and prepare

    def begin_on(
        self, branch: Branch, session: Session, seconds: float, modes: BranchOptions = DEFAULT_OPTIONS
    ) -> Flow[None]:
        self._check_idle(session)
        yield from self._setup.check(session, lock_name(branch))
        session.attach(guard_message(self.name, branch.gtid.text))
        wait = max(1, round(seconds))
        time = round((yield from now()))
        chosen = f"SET TRANSACTION {modes}; " if str(modes) else ""
        settings = getattr(session, "settings", "")
        again = f"SET {settings}; " if settings else ""
        try:
            yield from self._execute(
                session,
                f"BEGIN NOT ATOMIC {again}IF ABS(UNIX_TIMESTAMP() - {time}) > {CLOCKS_SECONDS} THEN "
                "SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'the clocks of server and coordinator differ by more "
                "than a minute'; "
                f"ELSEIF GET_LOCK({lock_name(branch)}, 0) = 1 THEN {chosen}"
                f"XA START {xid(branch)}; SET @quorate_wait = @@innodb_lock_wait_timeout, SESSION "
                f"innodb_lock_wait_timeout = {wait}; "
                "ELSE SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'another connection holds the lock of this branch'; "
                "END IF; END",
                "begin",
            )
        except SqlError as error:
            try:
                yield from self._execute(session, f"DO RELEASE_LOCK({lock_name(branch)})", "begin, undone")
            except (ConnectionBrokenError, SqlError):
                session.disconnect()
            session.detach()
            if error.code in _IN_TRANSACTION:
                raise UsageError(f"{self.name}: the connection is in a transaction already ({error})") from error
            raise
        except BaseException:
            # The state of the statement is unknown.
            session.disconnect()
            session.detach()
            raise
        self._begun[branch.gtid.text] = ActiveBranch(session, modes.read_only)

    def _witness(self, branch: Branch, kind: int) -> str:
        return (
            f"INSERT INTO {self._table} VALUES ({_until(branch)}, {_hex(branch.gtid.text)}, "
            f"{_hex(branch.participant)}, {kind})"
        )

    def _this_witness(self, branch: Branch) -> str:
        return (
            f"{self._table} WHERE until = {_until(branch)} AND gtrid = {_hex(branch.gtid.text)} AND branch = "
            f"{_hex(branch.participant)} "
            f"AND kind <> {FENCE_ROW}"
        )

    def _after(self, branch: Branch) -> str:
        """Return the SQL that restores the session after the branch.

        A pooled session is reset before its next use, so only its locks are released here, because others may wait for
        them.
        """
        if getattr(self._begun[branch.gtid.text].session, "is_own", False):
            return "DO RELEASE_ALL_LOCKS();"
        return (
            "SET SESSION innodb_lock_wait_timeout = COALESCE(@quorate_wait, @@innodb_lock_wait_timeout); DO "
            f"RELEASE_LOCK({lock_name(branch)});"
        )

    def prepare(self, branch: Branch) -> Flow[Vote]:
        session, name = self._begun[branch.gtid.text].session, xid(branch)
        reads = self.reads(branch)
        # A read-only branch keeps its locks, and is rolled back after the others have ended. A deadlock may already
        # have rolled it back.
        vote = (
            f"XA END {name}"
            if reads
            else f"BEGIN NOT ATOMIC {self._witness(branch, BRANCH_ROW)}; XA END {name}; XA PREPARE {name}; END"
        )
        try:
            yield from self._execute(session, vote, "prepare")
        except SqlError as error:
            raise VotedNoError(_describe(error, branch), error.code) from error
        return Vote.READ_ONLY if reads else Vote.YES

    def commit_one_phase(self, branch: Branch) -> Flow[None]:
        session, name = self._begun[branch.gtid.text].session, xid(branch)
        witness = "" if self.reads(branch) else f"{self._witness(branch, ALONE_ROW)}; "
        statement = f"BEGIN NOT ATOMIC {witness}XA END {name}; XA COMMIT {name} ONE PHASE; {self._after(branch)} END"
        try:
            yield from self._execute(session, statement, "commit one phase")
        except SqlError as error:
            if error.code in _ROLLED_BACK or _is_fenced(error, branch):
                raise VotedNoError(_describe(error, branch), error.code) from error
            # The error does not say which statement failed. It may be one after the commit.
            raise
        self._release(branch)

    # ---- Commit and rollback

    def commit(self, branch: Branch) -> Flow[None]:
        return self._finish(branch, "COMMIT")

    def rollback(self, branch: Branch) -> Flow[None]:
        session = self.session_of(branch)
        if session is not None and session.state() == sessions.OPEN:
            # This works in any state. XA END fails if the branch has already ended, or a deadlock rolled it back.
            statement = (
                f"BEGIN NOT ATOMIC BEGIN DECLARE CONTINUE HANDLER FOR SQLEXCEPTION BEGIN END; XA END {xid(branch)}; "
                "END; "
                f"XA ROLLBACK {xid(branch)}; {self._after(branch)} END"
            )
            try:
                yield from self._execute(session, statement, "rollback")
            except (ConnectionBrokenError, SqlError):
                # Closing the connection rolls back an unprepared branch. A prepared one is ended from another
                # connection.
                self._drop(branch)
            else:
                self._release(branch)
                return
        yield from self._finish(branch, "ROLLBACK")

    def _finish(self, branch: Branch, verb: str) -> Flow[None]:
        session = self.session_of(branch)
        if session is not None and session.state() != sessions.BROKEN:
            statement = f"BEGIN NOT ATOMIC XA {verb} {xid(branch)}; {self._after(branch)} END"
            try:
                yield from self._execute(session, statement, f"xa {verb.lower()}")
            except SqlError as error:
                self._drop(branch)
                if error.code == _NO_SUCH_XID:
                    raise UnknownBranchError(str(error), error.code) from error
                raise
            except ConnectionBrokenError:
                self._drop(branch)
                raise
            self._release(branch)
            return
        self._drop(branch)
        yield from self._owner_gone(branch)
        yield from self._end_elsewhere(branch, verb)

    def _end_elsewhere(self, branch: Branch, verb: str) -> Flow[None]:
        try:
            yield from self._execute_pooled(f"XA {verb} {xid(branch)}", f"xa {verb.lower()} elsewhere")
        except SqlError as error:
            if error.code == _NO_SUCH_XID:
                raise UnknownBranchError(str(error), error.code) from error
            raise
        if verb == "COMMIT" and not (yield from self._has_witness(branch)):
            raise ParticipantError(
                "MariaDB reported a commit, but the branch's witness row is missing; the branch will be listed again "
                "after the server's restart"
            )

    def recover(self) -> Flow[Sequence[Prepared]]:
        result = yield from self._execute_pooled("XA RECOVER", "recover")
        found = []
        for format_, gtrid_size, _, data in result.rows:
            raw = data if isinstance(data, bytes) else str(data).encode("utf-8", "surrogateescape")
            gtrid = raw[: int(gtrid_size)].decode("ascii", "replace")
            participant = raw[int(gtrid_size) :].decode("ascii", "replace")
            gtid = parse(gtrid) if int(format_) == FORMAT else None
            branch = None if gtid is None or participant != self.name else Branch(gtid, self.name)
            live = False
            if branch is not None:
                live = (yield from self._owner(branch)) is not None
            found.append(Prepared(f"{gtrid}/{participant}", branch, None, "", live))
        return found

    def _owner(self, branch: Branch) -> Flow[int | None]:
        """Return the id of the connection that owns the branch, or None."""
        result = yield from self._execute_pooled(f"SELECT IS_USED_LOCK({lock_name(branch)})", "owner")
        found = result.rows[0][0]
        return None if found is None else int(found)

    def _owner_gone(self, branch: Branch) -> Flow[None]:
        """Kill the branch's connection, and wait until the server has detached the branch from it."""
        owner = yield from self._owner(branch)
        if owner is None:
            return
        until = (yield from now()) + FENCE_SECONDS
        try:
            yield from self._execute_pooled(f"KILL {owner}", "kill the owner")
        except SqlError as error:
            if error.code != _NO_SUCH_THREAD:
                raise
        while (yield from self._owner(branch)) is not None:
            if (yield from now()) > until:
                raise ParticipantError(f"the connection {owner} was killed, but the server has not released it")
            yield from sleep(_POLL_SECONDS)

    def fence(self, branch: Branch) -> Flow[None]:
        """Ensure that no connection works for the branch, and that no later one can prepare it."""
        yield from self._owner_gone(branch)
        statement = (
            f"BEGIN NOT ATOMIC SET @w = @@innodb_lock_wait_timeout, SESSION innodb_lock_wait_timeout = 0; "
            f"BEGIN DECLARE CONTINUE HANDLER FOR {_DUPLICATE}, {_LOCK_WAIT} BEGIN END; "
            f"{self._witness(branch, FENCE_ROW)}; END; "
            "SET SESSION innodb_lock_wait_timeout = @w; END"
        )
        yield from self._several(statement, "fence")

    def outcome(self, branch: Branch) -> Flow[Outcome]:
        if (yield from self._has_witness(branch)):
            return Outcome.COMMITTED
        result = yield from self._execute_pooled("XA RECOVER", "recover")
        wanted = (branch.gtid.text + branch.participant).encode()
        for format_, _, _, data in result.rows:
            raw = data if isinstance(data, bytes) else str(data).encode("utf-8", "surrogateescape")
            if int(format_) == FORMAT and raw == wanted:
                return Outcome.PREPARED
        if (yield from self._owner(branch)) is not None or (yield from self._locked(branch)):
            # The branch is active, or the server has lost it until its restart. Its row exists but is uncommitted.
            return Outcome.UNKNOWN
        return Outcome.COMMITTED if (yield from self._has_witness(branch)) else Outcome.ABORTED

    def _has_witness(self, branch: Branch) -> Flow[bool]:
        try:
            result = yield from self._execute_pooled(
                f"SELECT COUNT(*) FROM {self._this_witness(branch)}",
                "witness",
            )
        except SqlError as error:
            if error.code == _NO_SUCH_TABLE:
                return False
            raise
        return int(result.rows[0][0]) > 0

    def _locked(self, branch: Branch) -> Flow[bool]:
        """Return True if an open transaction holds the witness row, which an uncommitted read then sees."""
        try:
            result = yield from self._several(
                "BEGIN NOT ATOMIC SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED; "
                f"SELECT COUNT(*) FROM {self._this_witness(branch)}; END",
                "uncommitted witness",
            )
        except SqlError as error:
            if error.code == _NO_SUCH_TABLE:
                return False
            raise
        return int(result.rows[0][0]) > 0

    def tidy(self, before: float, space: str) -> Flow[None]:
        """Delete the witness rows of the space that are no longer needed.

        These are the rows with a deadline before ``before``, and those of one-phase commits, which have no decision,
        once they are old by the server's clock. Locked rows are left for later.
        """
        # A range DELETE waits for every row that it scans, including the first one after the range. Any of these may be
        # locked by a prepared branch for days. So the rows are selected without locks, and deleted one by one.
        statement = (
            f"BEGIN NOT ATOMIC DECLARE CONTINUE HANDLER FOR {_LOCK_WAIT} BEGIN END; "
            "SET @w = @@innodb_lock_wait_timeout, SESSION innodb_lock_wait_timeout = 0; "
            # If the default level is SERIALIZABLE, even the scanned rows would be locked.
            "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; START TRANSACTION; "
            f"FOR old IN (SELECT until, gtrid, branch FROM {self._table} WHERE gtrid >= {_hex(f'q.{space}.')} "
            f"AND gtrid < {_hex(f'q.{space}/')} AND (until < {round(before * 1000)} AND kind <> {ALONE_ROW} "
            f"OR kind = {ALONE_ROW} AND until < (UNIX_TIMESTAMP() - {ALONE_SECONDS}) * 1000) LIMIT {TIDY_ROWS}) DO "
            f"DELETE FROM {self._table} WHERE until = old.until AND gtrid = old.gtrid AND branch = old.branch; END "
            "FOR; "
            "COMMIT; SET SESSION innodb_lock_wait_timeout = @w; END"
        )
        try:
            yield from self._several(statement, "tidy")
        except SqlError as error:
            if error.code != _NO_SUCH_TABLE:
                raise

    # ---- For operators

    def blocking(self, branch: Branch) -> Flow[Blocking]:
        """Return the branch's locks and their waiters.

        InnoDB does not show a transaction's xid, so it is found by its connection. All transactions without a
        connection are reported together.
        """
        owner = (yield from self._owner(branch)) or 0
        found = yield from self._execute_pooled(
            "SELECT trx_rows_locked, trx_tables_locked FROM information_schema.INNODB_TRX WHERE trx_mysql_thread_id "
            f"= {owner}",
            "locks",
        )
        waiters = yield from self._execute_pooled(
            "SELECT DISTINCT r.trx_mysql_thread_id, TIMESTAMPDIFF(SECOND, r.trx_wait_started, NOW()), l.lock_table, "
            f"COALESCE(LEFT(r.trx_query, {STATEMENT_MAX}), '') FROM information_schema.INNODB_LOCK_WAITS w "
            "JOIN information_schema.INNODB_TRX b ON b.trx_id = w.blocking_trx_id "
            "JOIN information_schema.INNODB_TRX r ON r.trx_id = w.requesting_trx_id "
            "JOIN information_schema.INNODB_LOCKS l ON l.lock_id = w.requested_lock_id "
            f"WHERE b.trx_mysql_thread_id = {owner} ORDER BY r.trx_wait_started",
            "waiters",
        )
        several = len(found.rows) > 1
        return Blocking(
            [f"{rows} rows in {tables} tables" for rows, tables in found.rows],
            [
                Waiter(
                    f"{thread}",
                    None if seconds is None else float(seconds),
                    str(lock),
                    " ".join(str(statement).split()),
                )
                for thread, seconds, lock, statement in waiters.rows
            ],
            "of this branch and of others whose connection is gone: InnoDB does not tell them apart" if several else "",
        )

    def measure(self) -> Flow[Mapping[str, float]]:
        """Return the number of prepared branches, and of those that the server keeps locked but does not list.

        Only a restart brings the latter back. The result is empty if the user lacks the PROCESS privilege.
        """
        try:
            before = yield from self._detached()
            listed = yield from self.recover()
            # For foreign branches, it is unknown whether a connection still holds them.
            let_go = sum(1 for prepared in listed if not prepared.live)
            after: set[str] = set()
            if len(before) > let_go:
                yield from sleep(_INNODB_SECONDS)
                after = yield from self._detached()
        except SqlError as error:
            if error.code == _NOT_ALLOWED:
                return {}
            raise
        # Count only the transactions that were detached both before and after the listing.
        lost = max(0, len(before & after) - let_go)
        return {"lost_branches": float(lost), "prepared_branches": float(len(listed))}

    def _detached(self) -> Flow[set[str]]:
        """Return the ids of the InnoDB transactions that have no connection."""
        result = yield from self._execute_pooled(
            "SELECT trx_id FROM information_schema.INNODB_TRX WHERE trx_mysql_thread_id = 0", "detached"
        )
        return {str(row[0]) for row in result.rows}

    # ---- Sessions

    def _several(self, statement: str, what: str) -> Flow[StatementResult]:
        """Execute a compound statement on a pooled session, and close the session if it fails.

        A failure may leave settings changed, or a transaction open in which the next user would read stale data. The
        error does not show this.
        """

        def work(session: Session) -> Flow[StatementResult]:
            try:
                return (yield from self._execute(session, statement, what))
            except SqlError:
                session.disconnect()
                raise

        return (yield from self.pool.use(work))

    def let_go(self, branch: Branch) -> None:
        """Close the connection if it still has the branch, so that other connections can end the branch."""
        self._drop(branch)


def _describe(error: SqlError, branch: Branch) -> str:
    if error.code in _ROLLED_BACK:
        return f"MariaDB rolled the branch back: {error}"
    if _is_fenced(error, branch):
        return "recovery has fenced the branch off"
    return str(error)


def _is_fenced(error: SqlError, branch: Branch) -> bool:
    return error.code == _DUPLICATE and branch.gtid.text in str(error)
