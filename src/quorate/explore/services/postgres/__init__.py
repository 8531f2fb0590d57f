"""The search's support for PostgreSQL. The store has its own module, because it needs an optional driver."""

import re
from collections.abc import Sequence
from typing import Final

from quorate.explore.network.gateway import Gateway
from quorate.explore.services.postgres import values
from quorate.explore.services.store import Store
from quorate.explore.services.traits import Server, ServiceTraits
from quorate.faults.capture import Execution

_SYSTEM_TABLES: Final = re.compile(
    r"""pg_(am|attrdef|attribute|class|collation|constraint|database|depend|description|enum|extension|index(es)?
    |inherits|language|locks|matviews|namespace|opclass|prepared_\w+|proc|range|replication_\w+|roles|sequences?|settings
    |stat_\w+|tables|timezone_\w+|trigger|type|user|views|(control|get)_\w+)""",
    re.VERBOSE,
)
"""Matches the system tables that drivers and ORMs read. An application's own tables may begin with ``pg_`` too."""


class Postgres(ServiceTraits):
    """PostgreSQL."""

    usual_port = 5432
    variable = "DATABASE_URL"
    address_variables = "DATABASE_URL|PG(HOST|HOSTADDR|PORT|SERVICE)"
    url_schemes = "postgres|postgresql|postgis"
    database_variable = "PGDATABASE"
    is_sql = True
    can_rewind = True
    allows_several_clusters = True
    subscriptions = ("LISTEN",)
    session_locks = (
        "pg_advisory_lock",
        "pg_try_advisory_lock",
        "pg_advisory_lock_shared",
        "pg_try_advisory_lock_shared",
    )
    session_unlocks = ("pg_advisory_unlock", "pg_advisory_unlock_shared", "pg_advisory_unlock_all")
    shares_connections = False
    system_tables = _SYSTEM_TABLES

    def parameters(self, execution: Execution) -> Sequence[str | bytes]:
        return values.parameters(execution)

    def create_gateway(self, url: str) -> Gateway:
        from quorate.explore.services.postgres.gateway import PostgresGateway  # Its driver is an optional dependency.

        return PostgresGateway(url)

    def create_store(self, server: Server) -> Store:
        from quorate.explore.services.postgres.store import PostgresStore  # Its driver is an optional dependency.

        return PostgresStore(server.url)
