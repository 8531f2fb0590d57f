"""The temporary MySQL or MariaDB server of the two-phase commit demo, with a table of transfers."""

from collections.abc import Iterator
from contextlib import contextmanager
from importlib.util import find_spec
from typing import Any, NamedTuple

from quorate.cluster.inspection.mysql import session
from quorate.cluster.services import mysql
from quorate.common.time_units import SECOND
from quorate.demos.narration import TIMEOUT
from quorate.errors import UsageError
from quorate.testing import Cluster, MariaDb, MySql


class MySqlServer(NamedTuple):
    """A running server. ``product`` is "MySQL" or "MariaDB"."""

    product: str
    address: str
    login: dict[str, str]

    @property
    def name(self) -> str:
        return self.product.lower()

    @property
    def arguments(self) -> dict[str, Any]:
        """The participant's keyword arguments."""
        host, _, port = self.address.rpartition(":")
        return {"host": host, "port": int(port), **self.login}

    def execute(self, statement: str) -> int:
        """Return the number of rows. Raises QuorateError."""
        with session(self.address, self.login, TIMEOUT / SECOND) as cursor:
            return cursor.execute(statement)


@contextmanager
def temporary_server() -> Iterator[MySqlServer | None]:
    """Yield a new server, or None if it or its driver is not installed."""
    try:
        product = mysql.product(mysql.find())
    except UsageError:
        product = ""
    if not product or not find_spec("pymysql"):
        yield None
        return
    # Enable fsync, because a participant's votes must be durable. Disable the binary log, because the participant would
    # otherwise warn about dumps that are taken while a branch is prepared.
    spec = MySql(config={"skip_log_bin": 1}) if product == "MySQL" else MariaDb()
    with Cluster(**spec.argument, fsync=True) as cluster:
        login = {"user": mysql.USER, "password": cluster.mysql.env()["MYSQL_PWD"], "database": mysql.DATABASE}
        server = MySqlServer(product, cluster.mysql.addresses[0], login)
        server.execute("create table transfers (amount int)")
        yield server
