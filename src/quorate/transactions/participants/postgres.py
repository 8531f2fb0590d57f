"""PostgreSQL as a participant: PREPARE TRANSACTION, with workarounds for its undocumented pitfalls.

- PREPARE TRANSACTION of a failed transaction succeeds, but rolls back. Only the command tag distinguishes a real
  prepare from such a rollback. The same holds for COMMIT.
- Both statements can also take effect and then fail, if a cancel request is noticed while the slow statement is being
  logged.
- Every branch is prepared, unless it was declared read-only. A transaction without an xid may still have effects:
  NOTIFY, foreign tables and advisory locks assign none. PostgreSQL refuses to prepare effects that cannot wait for a
  decision, such as NOTIFY.
- ``pg_xact_status`` returns a transaction's outcome by its xid, so the xid is the branch's *token* (``Branch.token``).
  After a crash, xids that had not reached the disk are reused. So the token of an unprepared branch also names the
  server's *incarnation*, a value that changes with every crash. A failover can lose prepared branches too, so every
  token has the WAL position of its vote (``postgres_history``).
- Every branch holds its own shared advisory lock, so that its session can be found in ``pg_locks`` and terminated
  (fenced). Until the vote it is a session lock, because taking it inside the transaction would take a snapshot, after
  which SET TRANSACTION ISOLATION LEVEL fails. At the vote it becomes a transaction lock.
- The server refuses a COMMIT that the application sends. A commit runs the query of each cursor that is declared ``WITH
  HOLD``, so the branch has such a cursor with a query that always fails. The declaration takes a snapshot, which is
  harmless only at READ COMMITTED. At the other levels it would hide what is committed while the application waits for
  a lock, so those branches have no cursor.
- After a refused commit or a rollback, the server refuses further writes, because the session's default is read-only
  until the branch has committed. That is left out behind a pooler, where the setting could reach other clients.
- The setting ``quorate.branch`` reveals the outcome if the application ends the transaction on the connection itself.
  Inside the transaction, the setting's value is the branch's name. Afterwards it shows how the transaction ended,
  because a plain SET survives a commit, whereas a rollback restores the earlier value.
- The end of the transaction is noticed even if another one has begun, or the session is lost by then: the branch
  changes a setting locally, and the server reports each change of that setting by itself.
- A session that is lost or closed cannot show how its transaction ended. Its branch counts as rolled back only if
  something rules a commit out (``PostgresBranch.may_have_committed``). Otherwise the outcome is reported as unknown.
- A prepared transaction belongs to the current role, and only that role may end it. So a branch that has used SET ROLE
  returns to the role that the setup has checked, after its deferred triggers have run as the application intended.

Sources: the PostgreSQL 15 documentation of PREPARE TRANSACTION, COMMIT PREPARED, pg_prepared_xacts and pg_xact_status.
"""

import hashlib
import math
import struct
import weakref
from collections.abc import Mapping, Sequence
from contextlib import suppress
from enum import Enum, auto
from functools import lru_cache
from typing import Any, cast

from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import UsageError
from quorate.sql import session as sessions
from quorate.sql.session import PostgresSession, Session, SqlError, StatementResult
from quorate.transactions.errors import (
    BranchEndedError,
    ConnectionBrokenError,
    ParticipantError,
    StepTimeoutError,
    UnknownBranchError,
    VotedNoError,
)
from quorate.transactions.executors.semaphore import Slots
from quorate.transactions.gtid import Gtid, parse
from quorate.transactions.participants.database import (
    DEFAULT_OPTIONS,
    LOCK_TIMEOUT,
    OVERTAKEN,
    ActiveBranch,
    BranchOptions,
    DatabaseParticipant,
    check_idle,
)
from quorate.transactions.participants.pool import Pool
from quorate.transactions.participants.postgres_history import POSITION, STATE, History, WalPosition
from quorate.transactions.participants.postgres_setup import INCARNATION, SERVER, PostgresSetup
from quorate.transactions.participants.postgres_witnesses import PostgresWitnesses
from quorate.transactions.protocol.flow import Flow, now, sleep, with_timeout
from quorate.transactions.protocol.participant import Blocking, Branch, Outcome, Prepared, Vote, Waiter
from quorate.transactions.protocol.timings import FENCE_TIMEOUT

_NO_SUCH_OBJECT = "42704"
_NOT_ALLOWED = "42501"
_NO_SUCH_STATEMENT = "26000"
_PREPARED_OFF = _BUSY = "55000"
"""The same SQLSTATE means "disabled" for PREPARE TRANSACTION, and "busy" for COMMIT and ROLLBACK PREPARED."""
_REFUSED_ROW = ("23502", "23505")
_IN_RECOVERY, _READ_ONLY = "55000", "25006"
"""The errors of a standby: for a query of the WAL position, and for COMMIT and ROLLBACK PREPARED."""
_STANDBY = "the server is a standby, expected the primary"
_TOO_MANY = "53200"
_NUMBER_IS_AHEAD = "22023"
WHOLE_NUMBER = "x - (((x - transaction::text::bigint + 2147483648) & 4294967295) - 2147483648)"
"""Widens a listed 32-bit xid to 64 bits, using a recent 64-bit xid ``x``.

The result is within half the 32-bit range before or after ``x``, because the list may be newer than the snapshot that
``x`` comes from.
"""
_LOCK_PREFIX = b"quorate"
_MARK = "quorate.branch"
"""The setting whose value is "<name>", "<name> committed" or "<name> rolled back"."""
_REPORTED = "default_transaction_read_only"
"""A setting that has no effect inside a transaction, and whose changes PostgreSQL 14 and later report."""
_FORBID_COMMIT = (
    "declare quorate_branch cursor with hold for select current_setting('this connection must not commit by itself, "
    "because it takes part in a distributed transaction')"
)
_ALLOW_COMMIT = "close quorate_branch; "
_ENDED = "the transaction was ended on the connection itself"
LOST = "the connection was lost or closed before the vote"
_NOT_OURS = "quorate.ended"
"""A setting that does not exist. Reading it raises an error that nothing else raises."""
_ONLY_IF_OURS = (
    f"select current_setting(concat('{_NOT_OURS}: ', mark)) from current_setting('{_MARK}', true) mark "
    "where mark is distinct from {name}; "
)
"""Fails unless the current transaction is the branch's. The error shows how the branch has ended."""
_IN_FAILED_TRANSACTION = "25P02"
_PERHAPS_COMMITTED = "ended on its own connection, perhaps committed"
_ENDS = {"0": None, "1": "committed on its own connection", "2": _PERHAPS_COMMITTED}
"""The outcomes, by the number of rows that the query of ``_undo`` returns.

The outcome is encoded as a row count, because even asyncpg reports that count for the last of several statements.
"""
_WROTE, _EMPTY = "wrote", "empty"
_OUTCOMES = {"committed": Outcome.COMMITTED, "aborted": Outcome.ABORTED}
_UNASSIGNED = "unassigned"
"""Stands for the status of an xid that the server has not reached."""
_FIRST_QUERY = (
    "select where concat(case when {is_own} then pg_advisory_unlock_all() end, pg_advisory_lock_shared({key}), "
    f"set_config('{_MARK}', {{name}} || ' rolled back', false), "
    f"case when {{forbids_writes}} then set_config('{_REPORTED}', 'on', false) end) is null"
)
"""Precedes a branch's transaction. On a pooled connection, it also releases locks that a trigger may have left."""
_SECOND_QUERY = (
    f"select where concat(case when {{allows_writes}} then set_config('{_REPORTED}', 'off', false) end, "
    f"set_config('{_REPORTED}', 'on', true), set_config('lock_timeout', {{milliseconds}}::text, true), "
    f"set_config('{_MARK}', {{name}} || ' committed', false), set_config('{_MARK}', {{name}}, true), "
    "current_setting('transaction_isolation')) not like '%read %committed'"
)
"""Changes the settings of a branch's transaction. It returns a row if the level is above READ COMMITTED."""
WARNINGS_ON = (
    "case current_setting('client_min_messages') when 'error' then set_config('client_min_messages', 'warning', true) "
    "end"
)
"""Enables warnings, so that the client learns if its wait for the standby is cancelled.

See ``session.REPLICATION_WAIT``.
"""
DURABLE = "case current_setting('synchronous_commit') when 'off' then set_config('synchronous_commit', 'on', true) end"
"""Makes a commit durable, even if the application does not ask for that. Other branches rely on this commit."""
_BEFORE_VOTE = (
    f"pg_advisory_xact_lock_shared({{key}}), {WARNINGS_ON}, case when current_setting('synchronous_commit') in "
    "('off', 'local') then set_config('synchronous_commit', null, true) end"
)
_IF_OURS = (
    f"case when current_setting('{_MARK}', true) = {{name}} and pg_advisory_unlock_shared({{key}}) "
    f"then pg_current_xact_id_if_assigned()::text else current_setting('{_NOT_OURS}') end"
)
_VOTE_QUERY = (
    f"select concat({_BEFORE_VOTE}), {_IF_OURS}, "
    f"pg_current_xact_id()::text || ' ' || {POSITION.format(lsn='pg_current_wal_insert_lsn()')}"
)
"""Turns the branch's lock into a transaction lock, and selects the xid before and after forcing its assignment.

The query fails if the current transaction is not the one that the branch began, or if the lock was released. This
prevents other work from being committed in place of the branch. If the session has turned ``synchronous_commit`` off,
the configured value applies again.
"""
_RESTORE_ROLE = (
    "do $$ declare checked text := convert_from(decode('{user}', 'hex'), pg_client_encoding()); begin "
    "if current_user <> checked then set constraints all immediate; perform set_config('role', checked, true); end if; "
    "end $$"
)
_CONFIRM = (
    f"set local lock_timeout = '2s'; select pg_advisory_xact_lock(1364345172, 1), {WARNINGS_ON}, "
    "pg_logical_emit_message(true, 'quorate', '') where current_setting('synchronous_standby_names') <> ''"
)
"""A transaction that writes nothing but a WAL message, which makes its commit wait for the synchronous standbys.

The server keeps waiting even after the client has given up. The lock prevents such waiting sessions from piling up.
"""
VOTE_IN_PROCEDURE = f"{_BEFORE_VOTE}, {_IF_OURS}".format(key="$1", name="$2")
"""The expressions of ``_VOTE_QUERY`` that have effects, for a procedure that takes the branch's lock key and name."""
_PREPARE_QUERIES = (
    f"prepare quorate_first(bigint, text, bool) as "
    f"{_FIRST_QUERY.format(key='$1', name='$2', forbids_writes='$3', is_own=True)}; "
    f"prepare quorate_second(text, bigint, bool) as "
    f"{_SECOND_QUERY.format(name='$1', milliseconds='$2', allows_writes='$3')}; "
    f"prepare quorate_last(bigint, text) as {_VOTE_QUERY.format(key='$1', name='$2')}"
)
"""Prepares the queries once per pooled connection, because planning them takes longer than executing them."""
STATEMENT_MAX = 200
"""The number of characters of a waiting session's statement that are shown."""
_LOCK_TAG = (
    "locktype", "database", "relation", "page", "tuple", "virtualxid", "transactionid", "classid", "objid", "objsubid",
)  # fmt: skip
DIRECT_TIMEOUT = 2 * SECOND
"""The time limit for ending a branch through the direct address.

It is shorter than the first attempt of ``commit.finish``, so that this attempt still has time to try the pooler.
"""
_POLL_INTERVAL = 10 * MILLISECOND


def gid(branch: Branch) -> str:
    return f"{branch.gtid.text}/{branch.participant}"


def lock_key(branch: Branch) -> int:
    """Return the key of the branch's advisory lock, a signed 64-bit integer."""
    return _key(gid(branch))


@lru_cache(256)
def _key(name: str) -> int:
    digest = hashlib.blake2b(name.encode(), digest_size=8, person=_LOCK_PREFIX).digest()
    (key,) = struct.unpack(">q", digest)
    return int(key)


def _holds(branch: Branch) -> str:
    """Return the SQL condition for the rows of the branch's lock in ``pg_locks``."""
    key = lock_key(branch) & ((1 << 64) - 1)
    return (
        "locktype = 'advisory' and objsubid = 1 and database = (select oid from pg_database where datname = "
        "current_database()) "
        f"and classid = {key >> 32}::bigint::oid and objid = {key & 0xFFFFFFFF}::bigint::oid"
    )


def _format_query(text: str, branch: Branch) -> str:
    return text.format(key=lock_key(branch), name=f"'{gid(branch)}'")


def _describe(error: SqlError) -> str:
    return f"{_ENDED}, or all its settings or locks were reset" if _NOT_OURS in str(error) else str(error)


class Stage(Enum):
    """The progress of a branch's vote or commit. It only moves down this list, and may skip a stage."""

    ACTIVE = auto()
    """The application is working. The branch's advisory lock is a session lock."""
    VOTE_REQUESTED = auto()
    """The query before a one-phase commit was sent. From here on, the session lock may have been released."""
    SENT = auto()
    """PREPARE TRANSACTION or COMMIT may have been sent. It may have taken effect despite an error."""
    PREPARED = auto()
    """The server has confirmed PREPARE TRANSACTION."""


class PostgresBranch(ActiveBranch):
    """A PostgreSQL branch whose session is in this process."""

    session: PostgresSession

    def __init__(self, session: PostgresSession, read_only: bool) -> None:
        super().__init__(session, read_only)
        self.stage = Stage.ACTIVE
        self.ended = False
        """True if the transaction was ended on its own connection, bypassing the coordinator."""
        self.is_replaced = False
        """True if the server has shown that the session is in another transaction than the branch's."""
        self.is_reported = False
        """True if the server has reported the transaction's value of ``_REPORTED``, and so will report its end."""
        self.forbids_writes = False
        """True if the session's default is read-only, until the branch has committed or the rollback restores it."""
        self.allow_commit = ""
        """The SQL that must precede a commit or a prepare."""
        self.user = ""
        """The role whose prepared transactions recovery may end."""

    @property
    def has_reported_end(self) -> bool:
        """Whether the server has said that the transaction has ended. A failed statement ends it in this sense too."""
        return self.is_reported and self.session.reported(_REPORTED) == "off"

    def may_have_committed(self) -> bool:
        """Return False only if the application is known to have committed nothing on the session, without a request."""
        session, state = self.session, self.session.state()
        if self.read_only or self.ended:
            return not self.read_only
        if self.stage is not Stage.ACTIVE and not session.was_busy:
            return False  # The transaction was open when its vote was requested.
        server_refuses_commit = bool(self.allow_commit)
        # With ``forbids_writes``, only a commit changes the reported value. Otherwise a rollback or an error does too.
        is_reported_commit = self.forbids_writes or not (server_refuses_commit or state == sessions.FAILED)
        if state == sessions.IDLE or (self.has_reported_end and is_reported_commit):
            return True
        was_open_at_last_response = session.reported(_REPORTED) == "on"
        if server_refuses_commit and (self.forbids_writes or was_open_at_last_response):
            return False
        # The last request may have been a commit whose response has not arrived.
        has_all_responses = state in (sessions.OPEN, sessions.FAILED)
        return not (was_open_at_last_response and has_all_responses) and session.may_have_sent_end()


class PostgresParticipant(DatabaseParticipant[PostgresBranch]):
    """The two-phase commit protocol for PostgreSQL."""

    kind = sessions.POSTGRES
    identifies = f"select {SERVER}, current_database()::text"
    tells_time = "select extract(epoch from clock_timestamp())"
    has_direct_address = False
    """True if the pooled sessions bypass a pooler that the branches' own sessions go through."""
    _setup: PostgresSetup

    def __init__(self, name: str, pool: Pool, database: str) -> None:
        super().__init__(name, pool, database)
        self._reserved: dict[str, Slots] = {}
        """The ``Slots`` object from which each branch has reserved its slot, by transaction id."""
        self._with_queries: weakref.WeakSet[Session] = weakref.WeakSet()
        """The sessions on which ``_PREPARE_QUERIES`` has run."""
        self._setup = PostgresSetup(self.name, self._execute, self._execute_pooled)
        self._history = History(self._execute_pooled)
        self._table = PostgresWitnesses(self.name, self.pool, self.execute_on_primary)
        self._witnesses: PostgresWitnesses | None = None
        """The table, if branches write witness rows."""

    def check_server(self) -> Flow[None]:
        yield from super().check_server()
        if self._witnesses is not None:
            yield from self._witnesses.check()

    # ---- Begin and prepare

    def begin_on(
        self, branch: Branch, session: Session, seconds: float, modes: BranchOptions = DEFAULT_OPTIONS
    ) -> Flow[None]:
        check_idle(session, self.name)
        yield from self._setup.check(session)
        if self._witnesses is not None:
            yield from self._witnesses.check()
        session = cast(PostgresSession, session)
        options = f"{session.begin_options()} {modes.sql}".rstrip()
        # The branch also counts as declared read-only if the connection itself is set to read-only.
        begun = PostgresBranch(session, "read only" in options)
        begun.user = self._setup.user(session)
        session.attach()
        try:
            # A pooler would give the session a different backend each time.
            if session.is_own and session not in self._with_queries and self._setup.is_direct(session):
                yield from self._execute(session, _PREPARE_QUERIES, "prepare statements")
                self._with_queries.add(session)
            yield from self._begin(branch, begun, options, seconds)
        except BaseException:
            # The branch may be half begun.
            session.disconnect()
            raise
        begun.is_reported = session.reported(_REPORTED) == "on"
        self._begun[branch.gtid.text] = begun

    def _begin(self, branch: Branch, begun: PostgresBranch, options: str, seconds: float) -> Flow[None]:
        """Begin the branch. Only at READ COMMITTED may a statement inside the transaction take a snapshot."""
        session, key, name = begun.session, lock_key(branch), gid(branch)
        milliseconds = max(1, math.ceil(seconds * 1000))
        # A driver that begins each transaction with READ WRITE would override the session's default.
        follows_default = "read write" not in options and session.reported(_REPORTED) == "off"
        forbids = begun.forbids_writes = self._setup.is_direct(session) and follows_default
        allows = forbids and not begun.read_only
        if session in self._with_queries:
            first = f"execute quorate_first({key}, '{name}', {forbids})"
            second = f"execute quorate_second('{name}', {milliseconds}, {allows})"
        else:
            first = _FIRST_QUERY.format(key=key, name=f"'{name}'", forbids_writes=forbids, is_own=session.is_own)
            second = _SECOND_QUERY.format(name=f"'{name}'", milliseconds=milliseconds, allows_writes=allows)
        before = f"begin isolation level read committed; {first}; commit"
        begin = f"begin{options} read write" if allows else f"begin{options}"
        if "repeatable" not in options and "serializable" not in options:
            result = yield from self._execute(session, f"{before}; {begin}; {_FORBID_COMMIT}; {second}", "begin")
            if result.tag != "SELECT 1":
                begun.allow_commit = _ALLOW_COMMIT
                return
            before = "rollback"  # The session's default is a higher level.
        # These statements do the same as the second query, without a snapshot.
        settings = f"set {_REPORTED} = off; " if allows else ""
        settings += (
            f"set local {_REPORTED} = on; set local lock_timeout = {milliseconds}; "
            f"set {_MARK} = '{name} committed'; set local {_MARK} = '{name}'"
        )
        yield from self._execute(session, f"{before}; {begin}; {settings}", "begin")

    @property
    def slots(self) -> Slots | None:
        """The server's slots for prepared transactions. PostgreSQL rolls back a prepare that finds none free."""
        return self._setup.slots

    def reserved(self, branch: Branch, slots: Slots) -> None:
        """Record that the branch holds a slot until it ends."""
        self._reserved[branch.gtid.text] = slots

    def _free_slot(self, branch: Branch) -> None:
        slots = self._reserved.pop(branch.gtid.text, None)
        if slots is not None:
            slots.release()

    def prepare(self, branch: Branch) -> Flow[Vote]:
        begun = self._begun[branch.gtid.text]
        self._still_open(begun)
        if begun.read_only:
            # A read-only branch keeps its locks, and is rolled back after the other branches have ended.
            yield from self._confirm_locks(branch, begun)
            return Vote.READ_ONLY
        begun.stage = Stage.SENT
        prepare = f"{begun.allow_commit}prepare transaction '{gid(branch)}'"
        if self._witnesses is not None:
            prepare = f"{self._witnesses.insert(branch.gtid)}; {prepare}"
        if begun.user:
            prepare = f"{_RESTORE_ROLE.format(user=begun.user.encode(errors='surrogateescape').hex())}; {prepare}"
        if not begun.session.returns_all_rows:
            vote = yield from self._run_prepare(begun, _format_query(_VOTE_QUERY, branch))
            result = yield from self._run_prepare(begun, prepare)
        elif begun.session in self._with_queries:
            vote = result = yield from self._run_prepare_by_name(begun, branch, prepare)
        else:
            vote = result = yield from self._run_prepare(begun, f"{_format_query(_VOTE_QUERY, branch)}; {prepare}")
        ((_, wrote, number),) = vote.rows
        self._expect("PREPARE TRANSACTION", result)
        begun.stage = Stage.PREPARED
        branch.token = f"{number}:{self._setup.system(begun.session)}"
        return Vote.GUARDS if wrote is None else Vote.YES

    def _confirm_locks(self, branch: Branch, begun: PostgresBranch) -> Flow[None]:
        """Raise VotedNoError unless the transaction of a read-only branch, and so its locks, still exist."""
        try:
            yield from self._execute(begun.session, _format_query(_ONLY_IF_OURS, branch), "confirm the locks")
        except ParticipantError as error:
            begun.is_replaced = _NOT_OURS in str(error)
            reason = _ENDED if begun.is_replaced else LOST
            raise VotedNoError(f"{reason}, so its locks may be gone: {error}", error.code) from error

    def _run_prepare_by_name(self, begun: PostgresBranch, branch: Branch, prepare: str) -> Flow[StatementResult]:
        """Vote with the prepared query, and fall back to the plain one if it is gone.

        psycopg deallocates all statements when the application rolls back to a savepoint. Our own savepoint keeps the
        transaction alive in that case.
        """
        query = f"savepoint quorate; execute quorate_last({lock_key(branch)}, '{gid(branch)}')"
        try:
            return (yield from self._run_prepare(begun, f"{query}; {prepare}"))
        except VotedNoError as error:
            if error.code != _NO_SUCH_STATEMENT or begun.session.state() != sessions.FAILED:
                raise
        query = f"rollback to quorate; {_format_query(_VOTE_QUERY, branch)}"
        return (yield from self._run_prepare(begun, f"{query}; {prepare}"))

    def _run_prepare(self, begun: PostgresBranch, statement: str) -> Flow[StatementResult]:
        try:
            return (yield from self._execute(begun.session, statement, "prepare transaction"))
        except SqlError as error:
            begun.ended = begun.is_replaced = _NOT_OURS in str(error)
            if error.code == _PREPARED_OFF:
                self._setup.forget()
            reason = _describe(error)
            if error.code == _TOO_MANY:
                reason += "; " + (yield from self._slots())
            raise VotedNoError(reason, error.code) from error

    def _slots(self) -> Flow[str]:
        """Return a description of how the server's slots for prepared transactions are used."""
        try:
            result = yield from self._execute_pooled(
                "select count(*), count(*) filter (where gid like 'q.%'), "
                "current_setting('max_prepared_transactions') from pg_prepared_xacts",
                "slots",
            )
        except ParticipantError as error:
            return str(error)
        ((used, ours, slots),) = result.rows
        return f"{used} of max_prepared_transactions = {slots} are in use, {ours} by us"

    def commit_one_phase(self, branch: Branch) -> Flow[None]:
        begun = self._begun[branch.gtid.text]
        session = begun.session
        self._still_open(begun)
        if begun.read_only:
            yield from self._confirm_locks(branch, begun)
            yield from self.rollback(branch)
            return
        begun.stage = Stage.VOTE_REQUESTED
        try:
            # The xid reveals the outcome if the response to the commit is lost.
            ((_, wrote, number),) = (
                yield from self._execute(session, _format_query(_VOTE_QUERY, branch), "number")
            ).rows
        except SqlError as error:
            begun.ended = begun.is_replaced = _NOT_OURS in str(error)
            raise VotedNoError(_describe(error), error.code) from error
        except (ConnectionBrokenError, StepTimeoutError) as error:
            raise VotedNoError(f"{error}, before it was committed", error.code) from error
        number = f"{number}:{self._setup.system(session)}"
        branch.token = f"{number} {_EMPTY if wrote is None else _WROTE} {self._setup.incarnation(session)}"
        begun.stage = Stage.SENT
        self._expect("COMMIT", (yield from self._execute(session, f"{begun.allow_commit}commit", "commit")))
        self._release(branch)

    def never_prepares(self) -> None:
        """Accept a server without slots for prepared transactions, because the decision log is in this database."""
        self._setup.prepares = False

    def commit_with(self, branch: Branch, procedure: str, arguments: str) -> Flow[None]:
        """Call a procedure that inserts a decision, and commit, in one request.

        Args:
            branch: The branch.
            procedure: The name of the procedure. It begins with ``VOTE_IN_PROCEDURE``.
            arguments: Its arguments after those of the vote.

        Raises:
            VotedNoError: The server has responded with an error, and holds no uncommitted decision.
        """
        begun = self._begun[branch.gtid.text]
        self._still_open(begun)
        begun.stage = Stage.SENT
        statement = f"call {procedure}({lock_key(branch)}, '{gid(branch)}', {arguments}); {begun.allow_commit}commit"
        try:
            result = yield from self._execute(begun.session, statement, "commit with the decision")
        except SqlError as error:
            begun.ended = begun.is_replaced = _NOT_OURS in str(error)
            overtaken = error.code in _REFUSED_ROW and "quorate_decisions" in str(error)
            raise VotedNoError(OVERTAKEN if overtaken else _describe(error), error.code) from error
        self._expect("COMMIT", result)
        self._release(branch)

    def check_active(self, branch: Branch) -> None:
        if self.holds(branch):
            self._still_open(self._begun[branch.gtid.text])

    def _still_open(self, begun: PostgresBranch) -> None:
        state = begun.session.state()
        if state == sessions.FAILED:
            raise VotedNoError("a statement failed, and so did the transaction with it")
        if state == sessions.IDLE:
            begun.ended = True
            raise VotedNoError(_ENDED)
        if begun.has_reported_end:
            begun.ended = True
            raise VotedNoError(f"a statement failed, or {_ENDED}")
        if state == sessions.BROKEN:
            raise VotedNoError(LOST)

    def _expect(self, tag: str, result: StatementResult) -> None:
        """Raise VotedNoError unless the command tag matches. The tag is the only sign that the server rolled back."""
        if result.tag != tag:
            raise VotedNoError(
                f"PostgreSQL returned {result.tag!r} where {tag!r} was expected: the transaction is rolled back"
            )

    # ---- Commit and rollback

    def commit(self, branch: Branch) -> Flow[None]:
        return self._finish(branch, f"commit prepared '{gid(branch)}'")

    def rollback(self, branch: Branch) -> Flow[None]:
        """Roll back the branch. Raises BranchEndedError if it may have been committed on its own connection."""
        begun = self._begun.get(branch.gtid.text)
        # This is the result if the session cannot show how the transaction ended.
        stray = self.stray_end(branch)
        if begun is not None and begun.stage is not Stage.PREPARED and begun.session.state() != sessions.BROKEN:
            if begun.stage is Stage.ACTIVE and begun.session.state() == sessions.IDLE:
                begun.ended = True
            try:
                how = yield from self._undo(branch, begun)
            except StepTimeoutError:
                if not (stray or begun.ended):
                    raise
            except UsageError:
                # The application has a statement in flight.
                begun.session.disconnect()
                stray = self.stray_end(branch)
            except ConnectionBrokenError, SqlError:
                # Closing the session rolls back its transaction, unless that was prepared.
                self._drop(branch)
            else:
                # The setting does not distinguish our own commit or prepare from the application's.
                if how is None or begun.ended or begun.stage is not Stage.SENT:
                    self._release(branch)
                    if how is not None:
                        raise BranchEndedError(how)
                    return
        if begun is not None and (stray or begun.ended or begun.stage in (Stage.ACTIVE, Stage.VOTE_REQUESTED)):
            self._drop(branch)
            if stray:
                raise stray
            return
        yield from self._finish(branch, f"rollback prepared '{gid(branch)}'")

    def stray_end(self, branch: Branch) -> BranchEndedError | None:
        begun = self._begun.get(branch.gtid.text)
        return BranchEndedError(_PERHAPS_COMMITTED) if begun is not None and begun.may_have_committed() else None

    def _undo(self, branch: Branch, begun: PostgresBranch) -> Flow[str | None]:
        """Roll back an unprepared branch.

        If the application has already committed the branch, or may have, return a description of that. Otherwise return
        None.
        """
        state, name = begun.session.state(), gid(branch)
        undo = "" if state == sessions.IDLE else "rollback; "
        if begun.forbids_writes:
            undo += f"set {_REPORTED} = off; "
        # Release the lock only if it is still held, because a needless release writes a warning to the server's log.
        held = ""
        if begun.stage is not Stage.ACTIVE:
            held = f" from pg_locks where {_holds(branch)} and pid = pg_backend_pid()"
        undo += (
            f"select pg_advisory_unlock_shared({lock_key(branch)}){held}; "
            f"select from generate_series(1, case current_setting('{_MARK}', true) "
            f"when '{name} rolled back' then 0 when '{name} committed' then 1 else 2 end)"
        )
        check = _format_query(_ONLY_IF_OURS, branch) if state == sessions.OPEN else ""
        try:
            end = (yield from self._execute(begun.session, check + undo, "rollback")).tag.rpartition(" ")[2]
        except SqlError as error:
            if error.code == _IN_FAILED_TRANSACTION:  # asyncpg does not reveal that state.
                end = (yield from self._execute(begun.session, undo, "rollback")).tag.rpartition(" ")[2]
            elif _NOT_OURS in str(error):
                begun.is_replaced = True
                end = "0" if f"{name} rolled back" in str(error) else "1" if f"{name} committed" in str(error) else "2"
            else:
                raise
        if begun.is_replaced:
            # The other transaction may be that of a pool's next user, who would not notice a rollback.
            begun.session.disconnect()
        how = None if begun.read_only else _ENDS[end]
        was_used_since = begun.is_replaced or (state == sessions.IDLE and begun.ended)
        # Statements after the branch's end may have committed by themselves.
        return how or (_PERHAPS_COMMITTED if was_used_since and not begun.forbids_writes else None)

    def _finish(self, branch: Branch, statement: str) -> Flow[None]:
        """End a prepared branch on its own session if that is still usable, and otherwise on a pooled one."""
        own = self.session_of(branch)
        if self.has_direct_address and own is not None and own.state() == sessions.IDLE:
            # Prefer the direct address, because transactions that wait for this branch's locks may hold all of the
            # pooler's connections. The pooler is still tried if the direct address is down, hangs, or no longer leads
            # to the same server.
            with suppress(ConnectionBrokenError, StepTimeoutError, UnknownBranchError):
                direct = self.pool.use(lambda session: self._run_finish(session, statement))
                yield from with_timeout(DIRECT_TIMEOUT / SECOND, direct)
                self._release(branch)
                return
        if own is not None:
            if own.state() == sessions.IDLE:
                try:
                    yield from self._run_finish(own, statement)
                except UnknownBranchError:
                    self._release(branch)
                    raise
                except ConnectionBrokenError:
                    self._drop(branch)
                    raise
                except SqlError as error:
                    # After a plain SET ROLE, the session no longer has the role that owns the branch.
                    if error.code != _NOT_ALLOWED:
                        raise
                    yield from self.pool.use(lambda session: self._run_finish(session, statement))
                self._release(branch)
                return
            self._drop(branch)
        yield from self.pool.use(lambda session: self._run_finish(session, statement))

    def _run_finish(self, session: Session, statement: str) -> Flow[None]:
        verb = "commit prepared" if statement.startswith("commit") else "rollback prepared"
        until: float | None = None
        while True:
            try:
                result = yield from self._execute(session, statement, verb)
            except SqlError as error:
                if error.code == _NO_SUCH_OBJECT:
                    raise UnknownBranchError(str(error), error.code) from error
                if error.code == _READ_ONLY:
                    raise ConnectionBrokenError(f"{_STANDBY} ({error})", error.code) from error
                # Retry if the branch is busy. A branch is listed a moment before the preparing session has released it.
                if error.code != _BUSY:
                    raise
                time = now()
                until = until or time + FENCE_TIMEOUT / SECOND
                if time > until:
                    raise
                yield from sleep(_POLL_INTERVAL / SECOND)
            else:
                self._expect(verb.upper(), result)
                return

    def recover(self) -> Flow[Sequence[Prepared]]:
        """List the prepared transactions of this database. Those of other databases cannot be ended from here."""
        (position, *_), *rows = yield from self._on_primary(
            f"select gid, ({WHOLE_NUMBER})::text, extract(epoch from now() - prepared)::float8, "
            "owner::text from pg_prepared_xacts, (select pg_snapshot_xmax(pg_current_snapshot())::text::bigint x) s "
            "where database = current_database() order by prepared",
            "recover",
        )
        found = []
        for name, number, age, owner in rows:
            text, _, participant = name.rpartition("/")
            gtid = parse(text)
            token = f"{number} {position}"
            branch = None if gtid is None or participant != self.name else Branch(gtid, self.name, token)
            found.append(Prepared(name, branch, float(age), owner))
        return found

    def fence(self, branch: Branch) -> Flow[None]:
        """Terminate the session that works for the branch, if there is one."""
        holders = f"from pg_locks where pid is not null and {_holds(branch)}"
        until = now() + FENCE_TIMEOUT / SECOND
        result = yield from self._execute_pooled(f"select pid, pg_terminate_backend(pid) {holders}", "fence")
        while result.rows:
            if now() > until:
                raise ParticipantError(f"the session {result.rows[0][0]} was terminated, but has not ended")
            yield from sleep(_POLL_INTERVAL / SECOND)
            result = yield from self._execute_pooled(f"select pid {holders}", "fence, again")

    def outcome(self, branch: Branch) -> Flow[Outcome]:
        """Look up the branch's outcome by its xid.

        Without an xid, the outcome is known only if the branch is still prepared or has committed a witness row.
        """
        if not branch.token and self._witnesses is not None and (yield from self._witnesses.has(branch.gtid)):
            return Outcome.COMMITTED
        number, position, wrote, incarnation = [*branch.token.split(" ", 3), "", "", ""][:4]
        query = f"select exists (select from pg_prepared_xacts where gid = '{gid(branch)}'), {INCARNATION}"
        status = f"pg_xact_status('{int(number)}'::xid8)" if number else "null"
        try:
            state, row = yield from self._on_primary(f"{query}, {status}", "outcome")
        except SqlError as error:
            if error.code != _NUMBER_IS_AHEAD:
                raise
            state, row = yield from self._on_primary(f"{query}, '{_UNASSIGNED}'", "outcome, lost")
        prepared, current_incarnation, found = row
        if prepared == "t":
            return Outcome.PREPARED
        outcome = _OUTCOMES.get(found, Outcome.UNKNOWN)
        if not position:
            return outcome
        vote = WalPosition.parse(position)
        if wrote:
            # This was a one-phase commit. The branch was not prepared, so even a crash may have lost its xid.
            moved = vote.timeline != WalPosition.parse(state[0]).timeline
            if not moved and not self._crashed(incarnation, current_incarnation):
                return outcome
            # A branch without local writes may have changed foreign tables. A crash does not undo those changes, so a
            # lost xid proves an abort only if the branch had local writes.
            undone = outcome is Outcome.ABORTED or (found == _UNASSIGNED and wrote == _WROTE and incarnation)
            return Outcome.ABORTED if undone else Outcome.UNKNOWN
        included = yield from self._history.includes(vote, state)
        if included is False or (found == _UNASSIGNED and vote.system == WalPosition.parse(state[0]).system):
            return Outcome.ABORTED
        return outcome if included else Outcome.UNKNOWN

    def _crashed(self, before: str, now: str) -> bool:
        """Return True if the server may have crashed between two incarnations. ``before`` is "" if it was unknown."""
        return before != now

    # ---- Witness rows

    def keep_witnesses(self) -> None:
        self._witnesses = self._table

    def witnesses(self, space: str, since: float) -> Flow[dict[Gtid, Outcome]]:
        if self._witnesses is None:
            return {}
        return dict.fromkeys((yield from self._witnesses.committed(space, since)), Outcome.COMMITTED)

    def tidy(self, before: float, space: str) -> Flow[None]:
        if self._witnesses is not None:
            yield from self._witnesses.tidy(before, space)

    # ---- Replication

    def marks(self, series: str) -> Flow[list[int]]:
        return self._table.marks(series)

    def mark(self, series: str, new: int, old: Sequence[int]) -> Flow[None]:
        return self._table.mark(series, new)

    def execute_on_primary(self, session: Session, what: str, *statements: str) -> Flow[StatementResult]:
        """Execute statements on a pooled session, as one durable transaction at READ COMMITTED.

        Args:
            session: The session.
            what: The name of the step.
            *statements: The statements, which are sent as one request.

        Raises:
            ConnectionBrokenError: A statement writes, and the server is read only. The pool then connects again.
        """
        first = (
            f"set transaction isolation level read committed; set local lock_timeout = '{LOCK_TIMEOUT // SECOND}s'; "
            f"select where concat({DURABLE}, {WARNINGS_ON}) is null"
        )
        try:
            return (yield from self._execute(session, "; ".join([first, *statements]), what))
        except SqlError as error:
            if error.code == _READ_ONLY:
                raise ConnectionBrokenError("the server is read only, expected the primary", error.code) from error
            raise

    def incarnation(self) -> Flow[str]:
        ((position, *_),) = yield from self._on_primary("", "incarnation")
        return WalPosition.parse(position).incarnation

    def confirm(self) -> Flow[None]:
        yield from self._on_primary(_CONFIRM, "confirm")

    def _on_primary(self, statement: str, what: str) -> Flow[Sequence[Sequence[Any]]]:
        """Return the row of ``STATE``, followed by the statement's rows.

        A standby is refused, because it may lag behind and lists no prepared transactions.
        """

        def work(session: Session) -> Flow[StatementResult]:
            try:
                return (yield from self._execute(session, f"{STATE}; {statement}", what))
            except SqlError as error:
                if error.code == _IN_RECOVERY:
                    # The pool connects again, which after a failover leads to the new primary.
                    raise ConnectionBrokenError(_STANDBY, error.code) from error
                raise

        return (yield from self.pool.use(work)).rows

    # ---- For operators

    def blocking(self, branch: Branch) -> Flow[Blocking]:
        """Return the branch's locks and their waiters.

        A prepared transaction has no process, and appears as process 0 among the blockers. Its locks are listed under
        the virtual transaction id of the session that prepared it (or -1 after a restart), as is its lock on its own
        xid.
        """
        mine = (
            "h.pid is null and h.virtualtransaction = (select n.virtualtransaction from pg_locks n join "
            "pg_prepared_xacts x "
            "on n.transactionid = x.transaction where n.locktype = 'transactionid' and n.pid is null and n.granted "
            f"and x.gid = '{gid(branch)}')"
        )
        locks = yield from self._execute_pooled(
            "select coalesce(h.relation::regclass::text, h.locktype), h.mode, count(*) from pg_locks h "
            f"where h.locktype not in ('transactionid', 'virtualxid', 'advisory') and {mine} group by 1, 2 order by "
            "1, 2",
            "locks",
        )
        same = " and ".join(f"w.{column} is not distinct from h.{column}" for column in _LOCK_TAG)
        waiters = yield from self._execute_pooled(
            f"with recursive direct as (select distinct w.pid from pg_locks w join pg_locks h on {same} "
            f"where not w.granted and h.granted and {mine} and 0 = any(pg_blocking_pids(w.pid))), "
            "blocked as (select pid from direct union select a.pid from pg_stat_activity a join blocked b on b.pid = "
            "any(pg_blocking_pids(a.pid))) "
            "select a.pid, a.usename::text, coalesce(a.application_name, ''), extract(epoch from clock_timestamp() - "
            "a.query_start)::float8, "
            f"coalesce(left(a.query, {STATEMENT_MAX}), ''), (select string_agg(distinct "
            "coalesce(w.relation::regclass::text, 'a row'), ', ') from pg_locks w "
            "where w.pid = a.pid and not w.granted) from pg_stat_activity a join blocked using (pid) order by "
            "a.query_start",
            "waiters",
        )
        return Blocking(
            [f"{what} {mode}" for what, mode, _ in locks.rows],
            [
                Waiter(
                    f"{pid} ({user}{f', {application}' if application else ''})",
                    None if seconds is None else float(seconds),
                    str(lock or ""),
                    " ".join(str(statement).split()),
                )
                for pid, user, application, seconds, statement, lock in waiters.rows
            ],
        )

    def measure(self) -> Flow[Mapping[str, float]]:
        """Return gauges of the whole server.

        The oldest prepared transaction keeps vacuum from removing newer dead rows.
        """
        result = yield from self._execute_pooled(
            "select count(*), current_setting('max_prepared_transactions')::int, coalesce(max(age(transaction)), 0) "
            "from pg_prepared_xacts",
            "measure",
        )
        ((used, slots, age),) = result.rows
        return {
            "prepared_slots_used": float(used),
            "prepared_slots_max": float(slots),
            "oldest_prepared_age_transactions": float(age),
        }

    # ---- Sessions

    def _release(self, branch: Branch) -> None:
        self._free_slot(branch)
        begun = self._begun.get(branch.gtid.text)
        if begun is not None and begun.forbids_writes and begun.session.reported(_REPORTED) == "on":
            # The transaction has failed, and no rollback has made the session writable again.
            begun.session.disconnect()
        super()._release(branch)

    def _drop(self, branch: Branch) -> None:
        self._free_slot(branch)
        super()._drop(branch)

    def forked(self) -> None:
        super().forked()
        self._reserved = {}

    def let_go(self, branch: Branch) -> None:
        """Release the branch's session, whatever the outcome. A session that is not idle is closed."""
        self._free_slot(branch)
        session = self.session_of(branch)
        if session is None:
            return
        if session.state() == sessions.IDLE:
            self._release(branch)
        else:
            self._drop(branch)
