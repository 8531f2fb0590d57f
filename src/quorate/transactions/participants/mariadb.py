"""MariaDB as a participant. ``xa`` has the protocol, and each of its steps is one compound statement here.

While the connection that prepared a branch (its *owner*) is open, no other connection can end the branch (XAER_NOTA).
An attempt to end it just after the owner has disconnected may get OK, while the branch stays prepared, locked and
unlisted until the server restarts. The protocol therefore waits until the owner's user lock is freed. InnoDB releases
the branch just after that lock is freed (``THD::free_connection``), but only a privileged user could observe that
release. So the protocol waits a little longer, and verifies such a commit by reading the branch's witness row (see
``xa``).

Known defects: before 10.5.2, a prepared branch is rolled back when its connection is lost (MDEV-742). Galera Cluster
has no XA. Quorate warns about two more defects if the binary log is on: a crash can leave the log and the storage
engine inconsistent about a prepared branch (MDEV-32830, MDEV-33168), and replicas hold such a branch's row locks until
it ends (MDEV-32020).

Source: MariaDB 10.11, "BEGIN NOT ATOMIC". With ``sql_mode=ORACLE`` the syntax of handlers, loops and ELSEIF differs, so
only recovery's sessions, which set their own mode, may use them.
"""

from collections.abc import Mapping, Sequence

from quorate.common.time_units import MILLISECOND, SECOND
from quorate.sql.session import UNCONFIRMED, Session, SqlError, StatementResult
from quorate.transactions.errors import ConfigurationError, ConnectionBrokenError
from quorate.transactions.gtid import Gtid
from quorate.transactions.participants.pool import Pool
from quorate.transactions.participants.xa import (
    ALONE_ROW,
    FENCE_ROW,
    LOCK_WAIT,
    NO_SUCH_TABLE,
    NO_WAIT,
    XaParticipant,
    literal,
    xid,
)
from quorate.transactions.participants.xa_setup import XaSetup
from quorate.transactions.protocol.flow import Flow, now, sleep
from quorate.transactions.protocol.participant import Blocking, Branch, Prepared

OLDEST = (10, 5, 2)
_NOT_ALLOWED = "1227"
_INNODB_DELAY = 150 * MILLISECOND
"""The wait for fresh data in InnoDB's transaction tables.

InnoDB returns a cached result if they are read again within 0.1 s (``CACHE_MIN_IDLE_TIME`` in its source).
"""
_RELEASE_DELAY = 100 * MILLISECOND
"""The time that InnoDB gets to release a branch after its user lock is freed. An idle server needs microseconds.

The delay is fixed, because an unprivileged user cannot observe the release. The server detaches the xid, frees the user
locks and removes the connection from the process list (``unlink_thd``), and only then tells InnoDB
(``ha_close_connection``). XA RECOVER lists the branch throughout. INNODB_TRX and SHOW ENGINE INNODB STATUS show the
release, but they need PROCESS and name no xid.
"""
_SEMI_SYNC = "@@rpl_semi_sync_master_enabled"
_IS_SEMI_SYNC = "semi-synchronous replication is enabled"
_ROW_UNLESS_PREPARE_WAITS = (
    f"IF {_SEMI_SYNC} AND @@rpl_semi_sync_master_wait_point = 'AFTER_COMMIT' THEN SELECT 1; END IF"
)
_STATUS = (
    "(SELECT VARIABLE_VALUE FROM information_schema.GLOBAL_STATUS WHERE VARIABLE_NAME = ''RPL_SEMI_SYNC_MASTER_{}'')"
)
_WAITS = f"{_SEMI_SYNC} AND @@rpl_semi_sync_master_wait_no_slave"
# These queries are strings, so that a server without a replica does not spend time on parsing them.
_COUNT_UNCONFIRMED = f"EXECUTE IMMEDIATE 'SET @quorate_unconfirmed = {_STATUS.format('NO_TX')} + 0'"
_COMPARE_UNCONFIRMED = (
    f"EXECUTE IMMEDIATE 'SET @quorate_unconfirmed = ({_STATUS.format('NO_TX')} + 0 <> @quorate_unconfirmed "
    f"AND {_STATUS.format('STATUS')} = ''ON'')'"
)


class MariaDBSetup(XaSetup):
    """The setup checks of a MariaDB participant."""

    product = "MariaDB"
    kill_right = "CONNECTION ADMIN"
    binary_log_warning = (
        "after a crash of the server it may be at odds with the tables about prepared branches (MDEV-32830, "
        "MDEV-33168), and replicas keep their rows locked until they are ended (MDEV-32020)"
    )

    def _check_product(self, version: tuple[int, ...], user: str) -> Flow[None]:
        if version < OLDEST:
            raise ConfigurationError(
                f"{self._name}: MariaDB {'.'.join(map(str, version))} rolls prepared branches back when their "
                "connection is lost (MDEV-742); 10.5.2 is the first that keeps them"
            )
        yield from ()


class MariaDBParticipant(XaParticipant):
    """The XA protocol for MariaDB."""

    # Skip the read-only check on a branch's own connection, because it would add a sixth to the server's CPU time for a
    # small transaction. A read-only server itself rejects a branch's steps, unless the user has READ_ONLY ADMIN.
    _guards_own_steps = False
    _setup_class = MariaDBSetup

    def __init__(self, name: str, pool: Pool, database: str, ignore_tables: Sequence[str] = ()) -> None:
        super().__init__(name, pool, database, ignore_tables)
        self._was_semi_sync = False
        """True once the server has had semi-synchronous replication enabled."""
        self._listed_at = 0.0
        self._ownerless: frozenset[Gtid] = frozenset()
        """The transactions whose branches had no owner at ``_listed_at``.

        Their ``_RELEASE_DELAY`` counts from that time, so a sweep waits only once, and not once per branch.
        """

    def _script(self, *statements: str) -> str:
        return f"BEGIN NOT ATOMIC {'; '.join(statements)}; END"

    def _fail_if(self, condition: str, message: str) -> str:
        return f"IF {condition} THEN SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = '{message}'; END IF"

    def _replicated(self, *statements: str) -> Sequence[str]:
        # If KILL QUERY cancels the wait for the replica, the statement succeeds without a warning. Only the server's
        # count of unacknowledged commits shows the cancellation, so compare that count before and after. That count
        # also grows while replication is asynchronous, after a timeout or for lack of a replica. FLUSH STATUS resets
        # it.
        check = self._fail_if("@quorate_unconfirmed", UNCONFIRMED)
        return (
            f"IF {_WAITS} THEN {_COUNT_UNCONFIRMED}; END IF",
            *statements,
            f"IF {_WAITS} THEN {_COMPARE_UNCONFIRMED}; {check}; END IF",
        )

    def _end_work(
        self, session: Session, what: str, steps: Sequence[str], after: Sequence[str] = ()
    ) -> Flow[StatementResult]:
        # Parsing the checks of the replication is a tenth of the server's work for a small transaction. So leave them
        # out until the server says that they are needed.
        if not self._was_semi_sync:
            try:
                short = (self._fail_if(_SEMI_SYNC, _IS_SEMI_SYNC), *steps)
                return (yield from super()._end_work(session, what, short, after))
            except SqlError as error:
                if _IS_SEMI_SYNC not in str(error):
                    raise
                self._was_semi_sync = True
        checked = (*self._replicated(*steps), _ROW_UNLESS_PREPARE_WAITS)
        return (yield from super()._end_work(session, what, checked, after))

    def _ending(self, branch: Branch, verb: str) -> str:
        ending = super()._ending(branch, verb)
        if verb == "COMMIT":
            return ending
        # XA ROLLBACK is not flushed, so a crash could bring the branch back after its decision is deleted. Any commit
        # flushes the rollback, so insert and delete a dummy row. With semi-synchronous replication this is not needed,
        # because ``confirm`` commits before the decision is deleted.
        gtrid, name = literal(branch.gtid.text), literal(branch.participant)
        return (
            f"{ending}; IF NOT {_SEMI_SYNC} THEN "
            f"INSERT IGNORE INTO {self._table} VALUES (0, {gtrid}, {name}, {FENCE_ROW}); "
            f"DELETE FROM {self._table} WHERE until = 0 AND gtrid = {gtrid} AND branch = {name}; END IF"
        )

    def _end_elsewhere(self, branch: Branch, verb: str) -> Flow[None]:
        waited = max(0.0, now() - self._listed_at) if branch.gtid in self._ownerless else 0.0
        if waited < _RELEASE_DELAY / SECOND:
            yield from sleep(_RELEASE_DELAY / SECOND - waited)
        yield from super()._end_elsewhere(branch, verb)

    def _execute(self, session: Session, statement: str, what: str) -> Flow[StatementResult]:
        try:
            return (yield from super()._execute(session, statement, what))
        except SqlError as error:
            if UNCONFIRMED not in str(error):
                raise
            session.disconnect()
            raise ConnectionBrokenError(UNCONFIRMED) from error

    def _xids(self) -> Flow[list[tuple[int, bytes, bytes]]]:
        result = yield from self._execute_pooled("XA RECOVER", "recover")
        found = []
        for format_, size, _, data in result.rows:
            raw = data if isinstance(data, bytes) else str(data).encode("utf-8", "surrogateescape")
            found.append((int(format_), raw[: int(size)], raw[int(size) :]))
        return found

    def recover(self) -> Flow[Sequence[Prepared]]:
        """List the prepared branches, and complete the one-phase commits among them.

        With a binary log, InnoDB prepares such a commit under the branch's xid, and does not flush the final commit
        step. After a crash the server lists the branch as prepared, even if the commit was reported as successful.
        """
        found = []
        for prepared in (yield from super().recover()):
            branch = prepared.branch
            if branch is not None and not prepared.live and (yield from self._was_committing(branch)):
                yield from self._execute_pooled(f"XA COMMIT {xid(branch)}", "complete one phase")
            else:
                found.append(prepared)
        self._listed_at = now()
        self._ownerless = frozenset(each.branch.gtid for each in found if each.branch is not None and not each.live)
        return found

    def _was_committing(self, branch: Branch) -> Flow[bool]:
        """Return True if a branch that is listed as prepared is really a one-phase commit.

        Such a branch has inserted an ``ALONE_ROW`` witness, or a decision if the log is in this database.
        """
        dirty = "SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED"
        query = f"SELECT kind FROM {self._this_witness(branch)}"
        try:
            kinds = (yield from self._on_source("kind of witness", dirty, query)).rows
            if kinds or not self.decisions:
                return any(int(kind) == ALONE_ROW for (kind,) in kinds)
            query = f"SELECT 1 FROM {self.decisions} WHERE gtid = {literal(branch.gtid.text)}"
            return bool((yield from self._on_source("uncommitted decision", dirty, query)).rows)
        except SqlError as error:
            if error.code != NO_SUCH_TABLE:
                raise
            return False

    def tidy(self, before: float, space: str) -> Flow[None]:
        """Delete the witness rows of the space that are no longer needed. Locked rows are left for later."""
        try:
            yield from self._on_source(
                "tidy",
                NO_WAIT,
                "START TRANSACTION",
                f"BEGIN DECLARE CONTINUE HANDLER FOR {LOCK_WAIT} BEGIN END; "
                f"FOR old IN ({self._expired(before, space)}) DO "
                f"DELETE FROM {self._table} WHERE until = old.until AND gtrid = old.gtrid AND branch = old.branch; "
                "END FOR; END",
                "COMMIT",
            )
        except SqlError as error:
            if error.code != NO_SUCH_TABLE:
                raise

    # ---- For operators

    def blocking(self, branch: Branch) -> Flow[Blocking]:
        """Return the branch's locks and their waiters.

        InnoDB does not show a transaction's xid, so the transaction is found by its connection. All transactions
        without a connection are reported together.
        """
        owner = (yield from self._owner(branch)) or 0
        waits = (
            "JOIN information_schema.INNODB_LOCK_WAITS w ON w.blocking_trx_id = b.trx_id "
            "JOIN information_schema.INNODB_TRX r ON r.trx_id = w.requesting_trx_id "
            "JOIN information_schema.INNODB_LOCKS l ON l.lock_id = w.requested_lock_id"
        )
        return (yield from self._blocking(f"b.trx_mysql_thread_id = {owner}", waits, "l.lock_table"))

    def measure(self) -> Flow[Mapping[str, float]]:
        """Return two counts: the prepared branches that the server lists, and the unlisted ones that hold locks.

        The unlisted branches are listed again only after the server restarts. The result is empty if the user lacks the
        PROCESS privilege.
        """
        try:
            before = yield from self._detached()
            listed = yield from self.recover()
            # For foreign branches, it is unknown whether a connection still holds them.
            let_go = sum(1 for prepared in listed if not prepared.live)
            after: set[str] = set()
            if len(before) > let_go:
                yield from sleep(_INNODB_DELAY / SECOND)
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
