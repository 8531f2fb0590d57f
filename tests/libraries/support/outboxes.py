"""An outbox and an inbox in one of the shared database servers."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

import psycopg
from tests.support.databases import Postgres, XaServer

from quorate import outbox

TABLES = ("quorate_outbox", "quorate_outbox_lease", "quorate_inbox", "quorate_dead_letters")


class Database:
    """A server, and the name of its dialect."""

    def __init__(self, server: Postgres | XaServer) -> None:
        self.server, self.url = server, server.url
        self.dialect = "postgresql" if isinstance(server, Postgres) else server.kind

    def connect(self) -> Any:
        """Return a context manager for a connection that is not in autocommit mode. It does not commit at the end."""
        if isinstance(self.server, Postgres):
            return closing(psycopg.connect(self.server.conninfo))
        return closing(self.server.connect(autocommit=False))

    def run(self, *statements: str) -> list[Any]:
        """Commit the statements, and return the first column of the last one."""
        with self.connect() as connection, connection.cursor() as cursor:
            for statement in statements:
                cursor.execute(statement)
            values = [row[0] for row in cursor.fetchall()] if cursor.description else []
            connection.commit()
        return values

    def add(self, aggregate_type: str, *events: tuple[Any, object]) -> list[str]:
        """Commit events, each given as its key and payload, and return their ids."""
        with self.connect() as connection:
            ids = [str(outbox.add(connection, aggregate_type, key, "changed", payload)) for key, payload in events]
            connection.commit()
        return ids

    def payloads(self) -> list[str | None]:
        payloads = self.run("select payload from quorate_outbox order by sequence_number")
        return [None if payload is None else payload.decode() for payload in payloads]

    def received(self) -> list[str]:
        ids = self.run("select id from quorate_inbox order by id")
        return [one.decode() if isinstance(one, bytes) else one for one in ids]

    def drop(self) -> None:
        self.run(f"drop table if exists {', '.join(TABLES)}")

    @contextmanager
    def tables(self) -> Iterator[Database]:
        self.run(*outbox.ddl(self.dialect))
        try:
            yield self
        finally:
            self.drop()
