"""The model of MySQL. It differs from MariaDB's in its statements, and in detaching a branch at its prepare."""

import re

from lab.simulation.transactions.servers import (
    ACTIVE,
    PREPARED,
    DatabaseTransaction,
    SimMariaDB,
    SimSession,
    xid_name,
)
from quorate.sql.session import SqlError, StatementResult
from quorate.transactions.participants.mysql import RECOVER

_CHECK = re.compile(r"^DO UUID_TO_BIN\(IF\((CONCAT\(@@read_only\)|@quorate_wait).*?; ")
"""The check for a read-only server, or for a reconnect. Neither happens in the model."""
_KEY = re.compile(r"ROW\(\d+, X'([0-9a-f]*)', X'([0-9a-f]*)'\)")


class SimMySQL(SimMariaDB):
    """The model of MySQL. A prepared branch's ``owner`` stands only for the holder of its user lock."""

    version = "8.4.2"

    def abandoned(self, txn: DatabaseTransaction) -> None:
        if txn.state == ACTIVE:
            self.end(txn, False)
        else:
            txn.owner, txn.lock = 0, ""

    def execute(self, session: SimSession, statement: str) -> StatementResult:
        statement = _CHECK.sub("", statement)
        if statement == RECOVER:
            rows = self._query("XA RECOVER").rows
            return StatementResult("", [(*row[:3], f"0x{row[3].hex().upper()}") for row in rows])
        if "SELECT until, gtrid, branch" in statement:
            names = [name.encode().split(b"/") for name in self._expired(statement)]
            return StatementResult("", [(0, gtrid, branch) for gtrid, branch in names])
        if statement.endswith("SKIP LOCKED"):
            return StatementResult("", [(0, *map(bytes.fromhex, key)) for key in _KEY.findall(statement)])
        if "DELETE w FROM" in statement:
            for gtrid, branch in _KEY.findall(statement):
                self.witnesses.pop(xid_name(gtrid, branch), None)
            return StatementResult("")
        return super().execute(session, statement)

    def _end_from_other_session(self, name: str, statement: str) -> StatementResult:
        txn = self.txns.get(name)
        if txn is None or txn.state != PREPARED:
            raise SqlError("XAER_NOTA: Unknown XID (1397)", "1397")
        self.end(txn, statement.startswith("XA COMMIT"))
        return StatementResult("")
