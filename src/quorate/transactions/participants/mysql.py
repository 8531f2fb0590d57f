"""MySQL as a participant. ``xa`` has the protocol, and each of its steps is a ``Script`` here.

By default MySQL detaches a branch from its connection at XA PREPARE (``xa_detach_on_prepare``). The protocol does not
rely on that, and works with either setting.

Sources: MySQL 8.4, "XA Transactions", "Restrictions on XA Transactions", "Multiple Statement Execution Support" and
"The data_locks Table".
"""

import re
from collections.abc import Mapping, Sequence
from typing import Any

from quorate.sql.session import Script, Session, SqlError, StatementResult
from quorate.transactions.errors import ConfigurationError
from quorate.transactions.participants.xa import LOCK_WAIT, NO_SUCH_TABLE, NO_WAIT, WITNESS, XaParticipant, literal
from quorate.transactions.participants.xa_setup import XaSetup
from quorate.transactions.protocol.flow import Flow
from quorate.transactions.protocol.participant import Blocking, Branch

OLDEST = (8, 4)
RECOVER = "XA RECOVER CONVERT XID"
"""Lists the xids in hex. Without the conversion, one binary xid of any application breaks the driver's decoding."""
_NO_RECOVER_RIGHT = ("1401", "1227")
_FAILED_CHECK = re.compile(r"'(.*)'.*uuid_to_bin", re.IGNORECASE)
_DELETE_ROWS = 500


class MySQLSetup(XaSetup):
    """The setup checks of a MySQL participant."""

    product = "MySQL"
    kill_right = "CONNECTION_ADMIN"
    binary_log_warning = (
        "a dump that is taken while a branch is prepared lacks the branch's rows, and a replica that is filled from it "
        "stops at the commit (error 1397); stop the coordinators and check that XA RECOVER is empty before a dump"
    )

    def _check_product(self, version: tuple[int, ...], user: str) -> Flow[None]:
        if version < OLDEST:
            raise ConfigurationError(
                f"{self._name}: the server is MySQL {'.'.join(map(str, version))}, expected 8.4 or later"
            )
        try:
            yield from self._execute_pooled(RECOVER, "check the right to recover")
        except SqlError as error:
            if error.code not in _NO_RECOVER_RIGHT:
                raise
            raise ConfigurationError(
                f"{self._name}: recovery's user {user} cannot list prepared branches; grant it XA_RECOVER_ADMIN ON *.*"
            ) from error


class MySQLParticipant(XaParticipant):
    """The XA protocol for MySQL."""

    _guards_own_steps = True
    _waits_for_locks = True
    _setup_class = MySQLSetup

    def _script(self, *statements: str) -> str:
        return Script(statements)

    def _fail_if(self, condition: str, message: str) -> str:
        # MySQL has IF only in stored programs. So pass the message to UUID_TO_BIN, which rejects it in every SQL mode,
        # and quotes it in the error.
        return f"DO UUID_TO_BIN(IF({condition}, '{message}', NULL))"

    def _execute(self, session: Session, statement: str, what: str) -> Flow[StatementResult]:
        try:
            return (yield from super()._execute(session, statement, what))
        except SqlError as error:
            failed = _FAILED_CHECK.search(str(error)) if error.code == "1411" else None
            if failed is None:
                raise
            raise SqlError(failed[1], error.code) from None

    def _xids(self) -> Flow[list[tuple[int, bytes, bytes]]]:
        result = yield from self._execute_pooled(RECOVER, "recover")
        found = []
        for format_, size, _, data in result.rows:
            raw = from_hex(data)
            found.append((int(format_), raw[: int(size)], raw[int(size) :]))
        return found

    def tidy(self, before: float, space: str) -> Flow[None]:
        """Delete the witness rows of the space that are no longer needed. Locked rows are left for later."""
        found = yield from self._on_source("tidy", self._expired(before, space), ignore=(NO_SUCH_TABLE,))
        for start in range(0, len(found.rows), _DELETE_ROWS):
            batch = self._rows_of(found.rows[start : start + _DELETE_ROWS])
            free = yield from self._execute_pooled(
                f"SELECT w.until, w.gtrid, w.branch FROM {batch} FOR UPDATE OF w SKIP LOCKED", "tidy, skip locked"
            )
            if free.rows:
                delete = f"DELETE w FROM {self._rows_of(free.rows)}"
                yield from self._on_source("tidy, delete", NO_WAIT, delete, ignore=(LOCK_WAIT,))

    def _rows_of(self, keys: Sequence[Sequence[Any]]) -> str:
        """Return a join that reads only the witness rows with these keys, as ``w``.

        With an IN condition instead of the join, MySQL would read all witness rows.
        """
        rows = ", ".join(f"ROW({until}, X'{gtrid.hex()}', X'{branch.hex()}')" for until, gtrid, branch in keys)
        return (
            f"(VALUES {rows}) k (until, gtrid, branch) STRAIGHT_JOIN {self._table} w FORCE INDEX (PRIMARY) "
            "ON (w.until, w.gtrid, w.branch) = (k.until, k.gtrid, k.branch)"
        )

    # ---- For operators

    def blocking(self, branch: Branch) -> Flow[Blocking]:
        """Return the prepared branch's locks and their waiters.

        InnoDB shows neither the xid nor the connection of a detached branch, so the branch is found by the lock on its
        witness row. That lock is listed only after another transaction has tried to get it.
        """
        key = ", ".join(["%", *(f"0x{part.encode().hex().upper()}" for part in (branch.gtid.text, branch.participant))])
        found = yield from self._on_source(
            "transaction",
            f"DO (SELECT kind FROM {self._this_witness(branch)} FOR SHARE SKIP LOCKED)",
            "SELECT ENGINE_TRANSACTION_ID FROM performance_schema.data_locks WHERE OBJECT_SCHEMA = "
            f"{literal(self.database)} AND OBJECT_NAME = '{WITNESS}' AND LOCK_MODE LIKE 'X%' AND LOCK_STATUS = "
            f"'GRANTED' AND LOCK_DATA LIKE '{key}'",
        )
        if not found.rows:
            return Blocking([], [], "performance_schema does not show the branch")
        waits = (
            "JOIN performance_schema.data_lock_waits w ON w.BLOCKING_ENGINE_TRANSACTION_ID = b.trx_id "
            "JOIN information_schema.INNODB_TRX r ON r.trx_id = w.REQUESTING_ENGINE_TRANSACTION_ID "
            "JOIN performance_schema.data_locks l ON l.ENGINE_LOCK_ID = w.REQUESTING_ENGINE_LOCK_ID"
        )
        table = "CONCAT('`', l.OBJECT_SCHEMA, '`.`', l.OBJECT_NAME, '`')"
        return (yield from self._blocking(f"b.trx_id = {int(found.rows[0][0])}", waits, table))

    def measure(self) -> Flow[Mapping[str, float]]:
        """Return the number of prepared branches."""
        return {"prepared_branches": float(len((yield from self._xids())))}


def from_hex(data: str | bytes) -> bytes:
    """Return the bytes of an xid as ``RECOVER`` lists it: ``0x`` and hex digits."""
    return bytes.fromhex((data.decode() if isinstance(data, bytes) else data)[2:])
