"""The search's support for MySQL and MariaDB. The store has its own module, because it needs an optional driver.

MyISAM, Aria and MEMORY tables have no transactions, so the search treats each write to them as a commit. After a pause
before the commit of a single statement, MySQL's ``@@warning_count`` and ``GET DIAGNOSTICS`` find no warnings, although
``SHOW WARNINGS`` has them. An application that keeps a transaction open between requests prevents the purge that
follows a restore, so it must be restarted for that, which is slow.
"""

from collections.abc import Mapping, Sequence

from quorate.cluster.inspection.mysql import admin_login
from quorate.errors import UsageError
from quorate.explore.network.gateway import Gateway
from quorate.explore.services.mysql import values
from quorate.explore.services.mysql.gateway import MySqlGateway
from quorate.explore.services.store import Store
from quorate.explore.services.traits import Server, ServiceTraits
from quorate.faults.capture import Execution


class MySql(ServiceTraits):
    """MySQL or MariaDB."""

    usual_port = 3306
    variable = "DATABASE_URL"
    address_variables = "DATABASE_URL|(MYSQL|MARIADB)_(HOST|(TCP_|UNIX_)?PORT)"
    url_schemes = r"mysql\w*|mariadb"
    database_variable = "MYSQL_DATABASE"
    is_sql = True
    can_rewind = True
    allows_several_clusters = True
    session_locks = ("get_lock",)
    session_unlocks = ("release_lock", "release_all_locks")
    shares_connections = False

    def store_login(self, login: Mapping[str, str], *, is_upstream: bool) -> Mapping[str, str]:
        if is_upstream and not login["database"]:
            raise UsageError("--upstream mysql: MYSQL_DATABASE is not set, expected the database to compare")
        return admin_login(login) | {"database": login["database"]}

    def parameters(self, execution: Execution) -> Sequence[str | bytes]:
        return values.parameters(execution)

    def create_gateway(self, url: str) -> Gateway:
        return MySqlGateway(url)

    def create_store(self, server: Server) -> Store:
        from quorate.explore.services.mysql.store import MySqlStore  # Its driver is an optional dependency.

        return MySqlStore(server.url, only_named=server.is_upstream)
