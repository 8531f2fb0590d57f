"""The XA protocol that MariaDB and MySQL share, with the workarounds that make its results reliable.

- A branch belongs to its connection until it is prepared, and on MariaDB until that connection closes. So each branch's
  connection holds a user lock that is named after the branch. ``IS_USED_LOCK`` shows the owner. Before another
  connection ends a branch, it kills the owner and waits until the lock is free.
- The error XAER_NOTA (unknown xid) does not say how a branch ended, and the servers keep no outcomes. So each branch
  inserts a *witness row*, which exists if the branch committed. To fence a branch, recovery inserts a row with the same
  key first, so that a late prepare fails.
- Every branch is prepared, unless it was declared read-only. Even a branch that wrote nothing may hold locks that guard
  the other branches' writes. MySQL releases these locks at XA PREPARE unless a row has changed, so the witness row is
  needed there too.
- A replica lists the prepared branches of its source, and lets a privileged user end them. So each step of recovery
  first checks that the server is not read only. On MySQL, the steps on the branch's own connection do so too.
- The server itself refuses COMMIT and ROLLBACK inside a branch. But a driver may reconnect, which rolls the branch back
  and lets later statements commit by themselves. That is reported as a heuristic outcome.
- Each step is one script. Statements on the application's connections are valid in every SQL mode.

Sources: "XA Transactions" and "GET_LOCK" in the manuals of MariaDB 10.11 and MySQL 8.4. Names are written as hex
literals, because XA statements take no parameters.
"""

import hashlib
import math
from abc import abstractmethod
from collections.abc import Sequence
from contextlib import suppress
from functools import lru_cache, partial

from quorate.common.time_units import SECOND
from quorate.errors import UsageError
from quorate.sql import session as sessions
from quorate.sql.session import Session, SqlError, StatementResult
from quorate.transactions.errors import (
    BranchEndedError,
    ConnectionBrokenError,
    ParticipantError,
    UnknownBranchError,
    VotedNoError,
)
from quorate.transactions.gtid import Gtid, parse
from quorate.transactions.participants.database import (
    DEFAULT_OPTIONS,
    OVERTAKEN,
    ActiveBranch,
    BranchOptions,
    DatabaseParticipant,
    check_idle,
)
from quorate.transactions.participants.pool import Pool
from quorate.transactions.participants.xa_setup import XaSetup
from quorate.transactions.protocol.flow import Flow, now, sleep
from quorate.transactions.protocol.participant import Blocking, Branch, Outcome, Prepared, Vote, Waiter
from quorate.transactions.protocol.timings import CLOCK_SKEW_MAX, FENCE_TIMEOUT

FORMAT = 0x51524154
"""The format id of Quorate's xids: "QRAT"."""
WITNESS = "quorate_txn"
_NO_SUCH_XID = "1397"
_ROLLED_BACK = ("1402", "1213", "1614")
_DUPLICATE = "1062"
_NULL_VALUE = "1048"
LOCK_WAIT = "1205"
NO_SUCH_TABLE = "1146"
_IN_TRANSACTION = ("1399", "1400", "1568")
_FAILED_CHECK = ("1644", "1411")
"""The errors of ``_fail_if``, on MariaDB and on MySQL."""
_NOT_INSERTED = ("1142", "1143", "1399", NO_SUCH_TABLE)
"""The errors of a missing privilege, of a branch that a deadlock has rolled back, and of a missing table."""
_NOT_UNDERSTOOD = ("1064", "1305", "1370")
_NO_SUCH_THREAD = "1094"
STATEMENT_MAX = 200
BRANCH_ROW, FENCE_ROW, ALONE_ROW, MARK_ROW = 0, 1, 2, 3
"""The kinds of witness rows: of a two-phase branch, of a fence, of a one-phase commit, and of a mark.

A mark (``protocol.marks``) is stored negated, so that it sorts before all deadlines.
"""
ALONE_RETENTION = 3 * CLOCK_SKEW_MAX
"""How long the witness row of a one-phase commit is kept after the deadline, by the server's clock.

The transaction's coordinator stops querying the row before then.
"""
TIDY_ROWS = 10_000
OWNERS_PER_QUERY = 100
NO_WAIT = "SET SESSION innodb_lock_wait_timeout = 0"
"""Keeps a recovery session from waiting for row locks.

MySQL raises the timeout to one second, unless the SQL mode is strict.
"""
_SEVERAL = "of this branch and of others whose connection is gone: InnoDB does not tell them apart"
_LOST = "lost in a reconnect, and later statements perhaps committed"
_READ_ONLY = "the server is read only, expected the writable source"


@lru_cache(256)
def literal(text: str) -> str:
    """Return a string literal that means the same in every SQL mode and character set."""
    return f"X'{text.encode().hex()}'"


def xid(branch: Branch) -> str:
    return f"{literal(branch.gtid.text)},{literal(branch.participant)},{FORMAT}"


def _until(branch: Branch) -> int:
    """Return the deadline in Unix milliseconds. It orders the witness rows by when they can be deleted."""
    return round(branch.gtid.deadline * 1000)


def lock_name(branch: Branch) -> str:
    """Return the quoted name of the branch's user lock. The limit for such a name is 64 characters."""
    digest = hashlib.blake2b(f"{branch.gtid.text}/{branch.participant}".encode(), digest_size=24).hexdigest()
    return f"'quorate {digest}'"


def _exists(branch: Branch, error: SqlError) -> bool:
    """Return True if the branch's witness or decision exists. An error can also be the application's unread one."""
    return error.code == _DUPLICATE and f"q.{branch.gtid.space}." in str(error)


class XaBranch(ActiveBranch):
    """A branch with its session.

    ``voted`` is true after XA END and, unless it is read-only, XA PREPARE. ``committing`` is true once its commit in
    one phase has been requested.
    """

    def __init__(self, session: Session, read_only: bool) -> None:
        super().__init__(session, read_only)
        self.voted = False
        self.committing = False
        self._backend = session.backend

    @property
    def has_reconnected(self) -> bool:
        """Whether the driver may have replaced the server session before the vote, as ``ping`` may do."""
        return not self.voted and self.session.may_have_reconnected(self._backend)


class XaParticipant(DatabaseParticipant[XaBranch]):
    """The base class of the MariaDB and MySQL participants.

    ``database`` holds the witness table. ``ignore_tables`` lists the tables that are known to be non-transactional.
    """

    kind = sessions.MYSQL
    # This query only picks the participant for a connection. ``begin_on`` verifies that both really use the same
    # server.
    identifies = "SELECT CONCAT_WS(' ', @@hostname, @@port, @@socket, @@datadir, @@pid_file, DATABASE())"
    tells_time = "SELECT UNIX_TIMESTAMP()"
    unknown_for_now = True
    decisions = ""
    """The qualified name of the table of decisions, if this participant holds the log."""
    _guards_own_steps: bool
    """True if the steps on a branch's own connection check that the server is writable."""
    _waits_for_locks = False
    """True if ``NO_WAIT`` still waits a second, which a fence would then spend on each prepared branch."""
    _setup_class: type[XaSetup]
    _setup: XaSetup

    def __init__(self, name: str, pool: Pool, database: str, ignore_tables: Sequence[str] = ()) -> None:
        super().__init__(name, pool, database)
        self._table = f"`{self.database.replace('`', '``')}`.{WITNESS}"
        self._setup = self._setup_class(
            self.name,
            database=self.database,
            schema=literal(self.database),
            table=self._table,
            ignored=frozenset(ignore_tables),
            execute=self._execute,
            pool=pool,
        )
        self.warnings = self._setup.warnings
        # Compare @@read_only as text, because it is a word since MariaDB 12, and a number on other servers.
        self._writable = self._fail_if("CONCAT(@@read_only) NOT IN ('0', 'OFF')", _READ_ONLY)
        self._guard = (self._writable,) if self._guards_own_steps else ()

    # ---- What differs between the servers

    @abstractmethod
    def _script(self, *statements: str) -> str:
        """Join statements into one request that stops at the first error."""

    @abstractmethod
    def _fail_if(self, condition: str, message: str) -> str:
        """Return a statement for ``_script`` that raises SqlError with ``message`` if ``condition`` holds."""

    @abstractmethod
    def _xids(self) -> Flow[list[tuple[int, bytes, bytes]]]:
        """Return the format id, gtrid and branch qualifier of each prepared branch."""

    def _replicated(self, *statements: str) -> Sequence[str]:
        """Wrap statements for ``_script``, so that the connection breaks if the wait for a replica is cancelled."""
        return statements

    def _end_work(
        self, session: Session, what: str, steps: Sequence[str], after: Sequence[str] = ()
    ) -> Flow[StatementResult]:
        """Execute the ``steps`` that prepare or commit a branch on its own session, and then the statements ``after``.

        The result has a row if commits wait for a replica, but XA PREPARE does not.
        """
        return self._execute(session, self._script(*steps, *after), what)

    def _ending(self, branch: Branch, verb: str) -> str:
        """Return the SQL that durably ends a prepared branch on a pooled session."""
        return f"XA {verb} {xid(branch)}"

    def check_durability(self) -> Flow[None]:
        return self._setup.check_durability()

    # ---- Begin and prepare

    def begin_on(
        self, branch: Branch, session: Session, seconds: float, modes: BranchOptions = DEFAULT_OPTIONS
    ) -> Flow[None]:
        check_idle(session, self.name)
        name, lock = xid(branch), lock_name(branch)
        yield from self._setup.check(session, lock, self._execute_pooled)
        session.attach()
        wait = max(1, math.ceil(seconds))
        time = round(now())
        # Only the application's own session gets its timeouts back. The first variable also reveals a reconnect.
        saved = "@quorate_wait = @@innodb_lock_wait_timeout"
        if not session.is_own:
            saved += ", @quorate_table_wait = @@lock_wait_timeout"
        statement = self._script(
            *self._guard,
            self._fail_if(
                f"ABS(UNIX_TIMESTAMP() - {time}) > {CLOCK_SKEW_MAX // SECOND}",
                "the clocks of server and coordinator differ by more than a minute",
            ),
            self._fail_if(f"GET_LOCK({lock}, 0) IS NOT TRUE", "another connection holds the lock of this branch"),
            *([f"SET TRANSACTION {modes.sql}"] if modes.sql else []),
            f"XA START {name}",
            f"SET {saved}, SESSION innodb_lock_wait_timeout = {wait}, SESSION lock_wait_timeout = {wait}",
        )
        try:
            yield from self._execute(session, statement, "begin")
        except BaseException as error:
            session.detach()
            if not isinstance(error, SqlError) or error.code not in (*_IN_TRANSACTION, *_FAILED_CHECK):
                # The branch may be half begun.
                session.disconnect()
                raise
            if _READ_ONLY in str(error) and session.is_own:
                # Make the pool connect again. After a failover, a new connection leads to the new source.
                session.disconnect()
                raise ConnectionBrokenError(str(error), error.code) from error
            yield from self._execute(session, f"DO RELEASE_LOCK({lock})", "begin, undone")
            if error.code in _IN_TRANSACTION:
                raise UsageError(f"{self.name}: the connection is in a transaction already ({error})") from error
            raise
        self._begun[branch.gtid.text] = XaBranch(session, modes.read_only)

    def _witness(self, branch: Branch, kind: int) -> str:
        """Return the INSERT of a witness row.

        The insert of a branch's own row fails if the session lacks the variable that ``begin_on`` has set. In that
        case, a reset or a reconnect has rolled the branch back, so the row would be committed without the branch's
        work.
        """
        value = kind if kind == FENCE_ROW else f"IF(@quorate_wait IS NULL, NULL, {kind})"
        return (
            f"INSERT INTO {self._table} VALUES ({_until(branch)}, {literal(branch.gtid.text)}, "
            f"{literal(branch.participant)}, {value})"
        )

    def _this_witness(self, branch: Branch) -> str:
        return (
            f"{self._table} WHERE until = {_until(branch)} AND gtrid = {literal(branch.gtid.text)} AND branch = "
            f"{literal(branch.participant)} "
            f"AND kind <> {FENCE_ROW}"
        )

    def _after(self, branch: Branch) -> Sequence[str]:
        """Return the statements that restore the session after the branch.

        A pooled session keeps its timeouts, because its next branch sets them again.
        """
        if self._begun[branch.gtid.text].session.is_own:
            return ("DO RELEASE_ALL_LOCKS(), LAST_INSERT_ID(0)",)
        return (
            "SET SESSION innodb_lock_wait_timeout = COALESCE(@quorate_wait, @@innodb_lock_wait_timeout), "
            "SESSION lock_wait_timeout = COALESCE(@quorate_table_wait, @@lock_wait_timeout)",
            f"DO RELEASE_LOCK({lock_name(branch)})",
        )

    def prepare(self, branch: Branch) -> Flow[Vote]:
        begun, name = self._begun[branch.gtid.text], xid(branch)
        try:
            if begun.read_only:
                # The branch keeps its locks, and is rolled back after the others have ended. A deadlock may already
                # have rolled it back.
                result = yield from self._execute(begun.session, f"XA END {name}", "prepare")
            else:
                steps = (*self._guard, self._witness(branch, BRANCH_ROW), f"XA END {name}", f"XA PREPARE {name}")
                result = yield from self._end_work(begun.session, "prepare", steps)
        except SqlError as error:
            raise self._voted_no(branch, error) from error
        begun.voted = True
        if result.rows:
            yield from self._on_source("replicate", *self._empty_commit(branch.gtid.text, branch.participant))
            # Check that the server still lists the branch. After a failover, the empty commit above may have run on a
            # new source that never received the branch.
            if (FORMAT, branch.gtid.text.encode(), branch.participant.encode()) not in (yield from self._xids()):
                raise ConnectionBrokenError("the server was replaced before its replica had the branch")
        return Vote.READ_ONLY if begun.read_only else Vote.YES

    def _voted_no(self, branch: Branch, error: SqlError) -> VotedNoError:
        if error.code in _ROLLED_BACK:
            return VotedNoError(f"{self._setup.product} rolled the branch back: {error}", error.code)
        return VotedNoError("recovery has fenced the branch off" if _exists(branch, error) else str(error), error.code)

    def check_active(self, branch: Branch) -> None:
        if self.holds(branch) and self._begun[branch.gtid.text].has_reconnected:
            raise VotedNoError("the driver has reconnected, which rolled the branch back")

    def commit_one_phase(self, branch: Branch) -> Flow[None]:
        self.check_active(branch)
        session, name = self._begun[branch.gtid.text].session, xid(branch)
        witness = () if self.reads(branch) else (*self._guard, self._witness(branch, ALONE_ROW))
        steps = (*witness, f"XA END {name}", f"XA COMMIT {name} ONE PHASE")
        self._begun[branch.gtid.text].committing = True
        try:
            yield from self._end_work(session, "commit one phase", steps, self._after(branch))
        except SqlError as error:
            raise self._voted_no(branch, error) from error
        self._release(branch)

    def commit_with(self, branch: Branch, insert: str) -> Flow[None]:
        """Insert a decision and commit, in one request. VotedNoError means that this session inserted no decision."""
        session, name = self._begun[branch.gtid.text].session, xid(branch)
        steps = (*self._guard, insert, f"XA END {name}", f"XA COMMIT {name} ONE PHASE")
        try:
            yield from self._end_work(session, "commit with the decision", steps, self._after(branch))
        except SqlError as error:
            if _exists(branch, error) or (error.code == _NULL_VALUE and "'record'" in str(error)):
                raise VotedNoError(OVERTAKEN, error.code) from error
            if error.code in (_DUPLICATE, _NULL_VALUE, *_ROLLED_BACK, *_NOT_INSERTED) or _READ_ONLY in str(error):
                raise self._voted_no(branch, error) from error
            raise
        self._release(branch)

    # ---- Commit and rollback

    def commit(self, branch: Branch) -> Flow[None]:
        return self._finish(branch, "COMMIT")

    def rollback(self, branch: Branch) -> Flow[None]:
        """Roll back the branch. Raises BranchEndedError if later statements may have been committed outside it."""
        begun = self._begun.get(branch.gtid.text)
        if stray := self.stray_end(branch):
            self._drop(branch)
            raise stray
        if begun is not None and begun.session.state() == sessions.OPEN:
            try:
                yield from self._roll_back_own(branch)
            except (ConnectionBrokenError, SqlError) as error:
                # Closing the connection rolls back an unprepared branch. A prepared one is ended from another
                # connection.
                self._drop(branch)
                if _LOST in str(error):
                    raise BranchEndedError(_LOST) from error
            else:
                self._release(branch)
                return
        if begun is not None and begun.committing:
            # A one-phase commit was attempted, which leaves the branch prepared only if MariaDB has crashed. Commit
            # it in that case, because other sessions may have seen its commit before the crash.
            self._drop(branch)
            yield from self._finish(branch, "COMMIT")
            raise UnknownBranchError("the branch was committed")
        yield from self._finish(branch, "ROLLBACK")

    def stray_end(self, branch: Branch) -> BranchEndedError | None:
        begun = self._begun.get(branch.gtid.text)
        return BranchEndedError(_LOST) if begun is not None and begun.has_reconnected else None

    def _roll_back_own(self, branch: Branch) -> Flow[None]:
        begun = self._begun[branch.gtid.text]
        ending = (f"XA ROLLBACK {xid(branch)}", *self._after(branch))
        if not begun.voted:
            # XA END fails after a deadlock or a failed XA PREPARE. Handle the error here, because no SQL handler is
            # valid in every SQL mode.
            with suppress(SqlError):
                yield from self._execute(begun.session, self._script(f"XA END {xid(branch)}", *ending), "rollback")
                return
            # A new server session may have the old id, but it lacks the variable that ``begin_on`` has set.
            guard: Sequence[str] = (self._fail_if("@quorate_wait IS NULL", _LOST),)
        else:
            guard = () if begun.read_only else self._guard
        yield from self._execute(begun.session, self._script(*guard, *ending), "rollback")

    def _finish(self, branch: Branch, verb: str) -> Flow[None]:
        session = self.session_of(branch)
        if session is not None and session.state() != sessions.BROKEN:
            statement = self._script(*self._guard, f"XA {verb} {xid(branch)}", *self._after(branch))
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
            yield from self._execute_pooled(self._ending(branch, verb), f"xa {verb.lower()} elsewhere")
        except SqlError as error:
            if error.code == _NO_SUCH_XID:
                raise UnknownBranchError(str(error), error.code) from error
            raise
        if verb == "COMMIT" and not (yield from self._has_witness(branch)):
            raise ParticipantError(
                f"{self._setup.product} reported a commit, but the branch's witness row is missing; the branch will be "
                "listed again after the server's restart"
            )

    def recover(self) -> Flow[Sequence[Prepared]]:
        found = []
        for format_, *parts in (yield from self._xids()):
            gtrid, participant = (part.decode("ascii", "replace") for part in parts)
            gtid = parse(gtrid) if format_ == FORMAT else None
            branch = None if gtid is None or participant != self.name else Branch(gtid, self.name)
            found.append(Prepared(f"{gtrid}/{participant}", branch))
        own = {prepared: prepared.branch for prepared in found if prepared.branch is not None}
        owners = yield from self._owners(list(own.values()))
        for prepared, owner in zip(own, owners, strict=True):
            prepared.live = owner is not None
        return found

    def _owners(self, branches: Sequence[Branch]) -> Flow[list[int | None]]:
        """Return the id of the connection that owns each branch, or None for a branch without an owner."""
        lookups = [f"IS_USED_LOCK({lock_name(branch)})" for branch in branches]
        owners: list[int | None] = []
        for first in range(0, len(lookups), OWNERS_PER_QUERY):
            columns = ", ".join(lookups[first : first + OWNERS_PER_QUERY])
            result = yield from self._execute_pooled(f"SELECT {columns}", "owner")
            owners += [None if owner is None else int(owner) for owner in result.rows[0]]
        return owners

    def _owner(self, branch: Branch) -> Flow[int | None]:
        """Return the id of the connection that owns the branch, or None."""
        (owner,) = yield from self._owners([branch])
        return owner

    def _owner_gone(self, branch: Branch) -> Flow[None]:
        """Kill the branch's connection, and wait until the server has freed its user lock."""
        owner = yield from self._owner(branch)
        if owner is None:
            return
        until = now() + FENCE_TIMEOUT / SECOND
        try:
            yield from self._execute_pooled(f"KILL {owner}", "kill the owner")
        except SqlError as error:
            if error.code != _NO_SUCH_THREAD:
                raise
        while (yield from self._owner(branch)) is not None:
            if now() > until:
                raise ParticipantError(f"the connection {owner} was killed, but the server has not released it")
            yield from sleep(0.01)

    def fence(self, branch: Branch) -> Flow[None]:
        """Ensure that no connection works for the branch, and that no later one can prepare it."""
        yield from self._owner_gone(branch)
        if self._waits_for_locks and (yield from self._locked(branch)):
            return
        # The row exists or is locked if the branch is fenced, committed or prepared.
        insert = partial(
            self._on_source, "fence", NO_WAIT, self._witness(branch, FENCE_ROW), ignore=(_DUPLICATE, LOCK_WAIT)
        )
        try:
            yield from insert()
        except SqlError as error:
            if error.code != NO_SUCH_TABLE:
                raise
            yield from self.check_server()  # This creates the table, if no transaction has used the database yet.
            yield from insert()

    def outcome(self, branch: Branch) -> Flow[Outcome]:
        if (yield from self._has_witness(branch)):
            return Outcome.COMMITTED
        if (FORMAT, branch.gtid.text.encode(), branch.participant.encode()) in (yield from self._xids()):
            return Outcome.PREPARED
        if (yield from self._owner(branch)) is not None or (yield from self._locked(branch)):
            # The branch is active, or the server will not list it until after a restart. The branch's witness row
            # exists but is uncommitted.
            return Outcome.UNKNOWN
        return Outcome.COMMITTED if (yield from self._has_witness(branch)) else Outcome.ABORTED

    def _has_witness(self, branch: Branch) -> Flow[bool]:
        query = f"SELECT COUNT(*) FROM {self._this_witness(branch)}"
        result = yield from self._on_source("witness", query, ignore=(NO_SUCH_TABLE,))
        return any(int(count) for (count,) in result.rows)

    def _locked(self, branch: Branch) -> Flow[bool]:
        """Return True if an open transaction holds the witness row. The check reads uncommitted rows."""
        query = f"SELECT COUNT(*) FROM {self._this_witness(branch)}"
        try:
            result = yield from self._on_source(
                "uncommitted witness", "SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED", query
            )
        except SqlError as error:
            if error.code == NO_SUCH_TABLE:
                return False
            raise
        return any(int(count) for (count,) in result.rows)

    def witnesses(self, space: str, since: float) -> Flow[dict[Gtid, Outcome]]:
        result = yield from self._on_source(
            "witnesses",
            f"SELECT gtrid FROM {self._table} WHERE until >= {round(since * 1000)} AND kind = {BRANCH_ROW} "
            f"AND branch = {literal(self.name)}",
            ignore=(NO_SUCH_TABLE,),
        )
        gtids = [parse(text.decode("ascii", "replace")) for (text,) in result.rows]
        return {gtid: Outcome.COMMITTED for gtid in gtids if gtid is not None and gtid.space == space}

    def _expired(self, before: float, space: str) -> str:
        """Return the query for the keys of this participant's witness rows in the space that are no longer needed.

        These are the rows with a deadline before ``before``. One-phase commits have no decision, so their rows expire
        after ``ALONE_RETENTION`` by the server's clock instead.

        A range DELETE waits for every row that it scans, including the first one after the range. Any of these may be
        locked by a prepared branch for days. So ``tidy`` selects the rows without locks, and deletes them by key.
        """
        return (
            f"SELECT until, gtrid, branch FROM {self._table} WHERE gtrid >= {literal(f'q.{space}.')} "
            f"AND gtrid < {literal(f'q.{space}/')} AND branch = {literal(self.name)} "
            f"AND (until < {round(before * 1000)} AND kind <> {ALONE_ROW} "
            f"OR kind = {ALONE_ROW} AND until < (UNIX_TIMESTAMP() - {ALONE_RETENTION // SECOND}) * 1000) "
            f"LIMIT {TIDY_ROWS}"
        )

    # ---- Replication

    def incarnation(self) -> Flow[str]:
        # Include the server's start time, which is part of UUID_SHORT, because a restored copy of the server may have
        # the same host name, port and server id.
        result = yield from self._execute_pooled(
            "SELECT CONCAT_WS(':', @@hostname, @@port, @@server_id, UUID_SHORT() >> 24)", "incarnation"
        )
        return str(result.rows[0][0])

    def confirm(self) -> Flow[None]:
        result = yield from self._execute_pooled(
            "SHOW GLOBAL VARIABLES WHERE Variable_name IN ('rpl_semi_sync_master_enabled', "
            "'rpl_semi_sync_source_enabled') AND Value = 'ON'",
            "replication",
        )
        if not result.rows:
            return
        yield from self._one_at_a_time("confirm", self._empty_commit("confirm", "confirm"))

    def marks(self, series: str) -> Flow[list[int]]:
        query = f"SELECT -until FROM {self._table} WHERE until < 0 AND {self._marks(series)}"
        return [int(mark) for (mark,) in (yield from self._on_source("marks", query, ignore=(NO_SUCH_TABLE,))).rows]

    def mark(self, series: str, new: int, old: Sequence[int]) -> Flow[None]:
        # IGNORE lets the pool repeat the request after a lost response.
        row = f"{-new}, {literal(series)}, {literal(self.name)}, {MARK_ROW}"
        insert = f"INSERT IGNORE INTO {self._table} VALUES ({row})"
        # Delete by key, because a range would also wait for the next row, which a prepared branch may have locked.
        deletes = [f"DELETE FROM {self._table} WHERE until = {-mark} AND {self._marks(series)}" for mark in old]
        return self._one_at_a_time("mark", self._replicated("START TRANSACTION", insert, *deletes, "COMMIT"))

    def _marks(self, series: str) -> str:
        return f"gtrid = {literal(series)} AND branch = {literal(self.name)}"

    def _one_at_a_time(self, what: str, transaction: Sequence[str]) -> Flow[None]:
        """Run a transaction of recovery.

        The server keeps waiting for the replica even after the client has given up. The lock prevents such waiting
        sessions from piling up.
        """
        yield from self.check_server()
        yield from self._on_source(
            what,
            self._fail_if("GET_LOCK('quorate confirm', 2) IS NOT TRUE", "a commit is waiting for the replica"),
            *transaction,
            "DO RELEASE_LOCK('quorate confirm')",
        )

    def _empty_commit(self, gtrid: str, qualifier: str) -> Sequence[str]:
        """Return a transaction that inserts and deletes a row. Its commit waits for the replica, like any other."""
        return self._replicated(
            "START TRANSACTION",
            f"INSERT INTO {self._table} VALUES (0, {literal(gtrid)}, {literal(qualifier)}, {FENCE_ROW})",
            f"DELETE FROM {self._table} WHERE until = 0 AND gtrid = {literal(gtrid)} AND branch = {literal(qualifier)}",
            "COMMIT",
        )

    # ---- For operators

    def _blocking(self, holder: str, waits: str, table: str) -> Flow[Blocking]:
        """Return the locks of InnoDB transactions and their waiters.

        Args:
            holder: The condition that selects the transactions from ``INNODB_TRX b``.
            waits: The joins that lead from ``b`` to each waiting transaction, ``INNODB_TRX r``.
            table: The expression for the table that ``r`` waits for.
        """
        found = yield from self._execute_pooled(
            f"SELECT trx_rows_locked, trx_tables_locked FROM information_schema.INNODB_TRX b WHERE {holder}", "locks"
        )
        waiters = yield from self._execute_pooled(
            f"SELECT DISTINCT r.trx_mysql_thread_id, TIMESTAMPDIFF(SECOND, r.trx_wait_started, NOW()), {table}, "
            f"COALESCE(LEFT(r.trx_query, {STATEMENT_MAX}), '') FROM information_schema.INNODB_TRX b {waits} "
            f"WHERE {holder} ORDER BY 2 DESC",
            "waiters",
        )
        return Blocking(
            [f"{rows} rows in {tables} tables" for rows, tables in found.rows],
            [
                Waiter(f"{thread}", None if seconds is None else float(seconds), str(lock), " ".join(str(text).split()))
                for thread, seconds, lock, text in waiters.rows
            ],
            _SEVERAL if len(found.rows) > 1 else "",
        )

    # ---- Sessions

    def _execute_pooled(self, statement: str, what: str) -> Flow[StatementResult]:
        return self._on_source(what, statement)

    def execute_on_source(self, session: Session, what: str, *statements: str) -> Flow[StatementResult]:
        """Execute statements on a pooled session.

        Args:
            session: The session.
            what: The name of the step.
            *statements: The statements, which are sent as one request.

        Raises:
            ConnectionBrokenError: The server is read only, or the wait for its replica was cancelled.
        """
        script = self._script(self._writable, *self._replicated(*statements))
        try:
            return (yield from self._execute(session, script, what))
        except SqlError as error:
            if _READ_ONLY in str(error):
                raise ConnectionBrokenError(str(error), error.code) from error
            raise

    def _on_source(self, what: str, *statements: str, ignore: Sequence[str] = ()) -> Flow[StatementResult]:
        """Execute statements on a pooled session, unless its server is read only.

        The error codes in ``ignore`` give an empty result. If there are several statements, any other error closes the
        session. Otherwise the session might keep an open transaction, in which the next user would read stale data.
        """

        def work(session: Session) -> Flow[StatementResult]:
            try:
                return (yield from self._execute(session, self._script(self._writable, *statements), what))
            except SqlError as error:
                if error.code in ignore:
                    return StatementResult("")
                if _READ_ONLY in str(error):
                    # The pool connects again, which after a failover leads to the new source.
                    raise ConnectionBrokenError(str(error), error.code) from error
                if len(statements) > 1:
                    session.disconnect()
                raise

        try:
            return (yield from self.pool.use(work))
        except SqlError as error:
            if error.code in _NOT_UNDERSTOOD:
                # The server may be MySQL instead of MariaDB, or the reverse. ``check_server`` reports that clearly.
                yield from self.check_server()
            raise

    def let_go(self, branch: Branch) -> None:
        """Close the connection if it still has the branch, so that other connections can end the branch."""
        self._drop(branch)
