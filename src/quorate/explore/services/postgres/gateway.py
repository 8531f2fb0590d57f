"""Accepts any login to PostgreSQL. A user and a database are created when a client first names them."""

import asyncio
import secrets
from contextlib import suppress
from typing import Final

from quorate.common.extras import importing
from quorate.explore.network.gateway import Gateway, Handover, ServerLink
from quorate.explore.services.store import StoreError
from quorate.faults.protocols import postgres_wire as wire
from quorate.servers.kafka.client.login import Login
from quorate.servers.kafka.client.sasl_client import client_exchange

with importing("postgres", "Searching an application on PostgreSQL"):
    import psycopg
    from psycopg.sql import SQL, Identifier

_STARTUP_MAX: Final = 10_000
_PROTOCOL_3: Final = b"\0\3"
_AUTHENTICATION, _PASSWORD = b"Rp"
_OK: Final = bytes(4)
_MECHANISM: Final = "SCRAM-SHA-256"


class PostgresGateway(Gateway):
    """Gives each user the administrator's password, and logs in with that."""

    def __init__(self, url: str) -> None:
        super().__init__(url)
        self._lock = asyncio.Lock()
        self._prepared: set[tuple[str, str]] = set()

    async def log_in(self, client: Handover, server: ServerLink) -> None:
        while (head := await client.read(8)) in wire.ENCRYPTION_REQUESTS:
            client.received(b"N")
        if not 8 <= (size := int.from_bytes(head[:4])) <= _STARTUP_MAX:
            raise ValueError(f"a startup message has {size} bytes")
        body = await client.read(size - 8)
        if not head.startswith(_PROTOCOL_3, 4):  # For example, this is a CancelRequest.
            await server.connect()
            await server.write(head + body)
            return
        words = body.decode().split("\0")
        parameters = dict(zip(words[::2], words[1::2], strict=False))
        user = parameters["user"]
        database = parameters.get("database") or user
        self.databases.add(database)
        for _ in range(2):
            await self._prepare(user, database)
            await server.connect()
            await server.write(head + body)
            response = await self._authenticate(server)
            if response.endswith(wire.message(_AUTHENTICATION, _OK)):
                break
            self._prepared.discard((user, database))  # The application may have changed the password.
        client.received(response)

    async def _authenticate(self, server: ServerLink) -> bytes:
        """Answer the server's challenges, and return its messages that are for the client."""
        scram = client_exchange(Login(_MECHANISM, "", self.password), secrets.token_urlsafe())
        first, passed = next(scram), b""
        while True:
            head = await server.read(wire.HEAD)
            body = await server.read(wire.end_of(head, 0) - wire.HEAD)
            if head[0] != _AUTHENTICATION or body == _OK:
                passed += head + body
                if head[0] in (_AUTHENTICATION, wire.ERROR):
                    return passed
            elif first:
                await server.write(wire.message(_PASSWORD, f"{_MECHANISM}\0".encode() + len(first).to_bytes(4) + first))
                first = b""
            else:
                with suppress(StopIteration):
                    await server.write(wire.message(_PASSWORD, scram.send(body[4:])))

    async def _prepare(self, user: str, database: str) -> None:
        async with self._lock:
            if (user, database) in self._prepared:
                return
            try:
                async with await psycopg.AsyncConnection.connect(self.url, autocommit=True, hostaddr="") as admin:
                    # As in PostgreSQL's Docker image, a new user is a superuser. An existing one keeps its rights.
                    with suppress(psycopg.errors.DuplicateObject):
                        await admin.execute(SQL("CREATE ROLE {} LOGIN SUPERUSER").format(Identifier(user)))
                    if user != self.user and self.password:
                        await admin.execute(SQL("ALTER ROLE {} PASSWORD {}").format(Identifier(user), self.password))
                    with suppress(psycopg.errors.DuplicateDatabase):
                        await admin.execute(
                            SQL("CREATE DATABASE {} OWNER {}").format(Identifier(database), Identifier(user))
                        )
            except psycopg.OperationalError as error:  # The search is restarting the server.
                raise ConnectionError(str(error)) from error
            except psycopg.Error as error:
                raise StoreError(f"cannot create the user {user} and the database {database}: {error}") from error
            self._prepared.add((user, database))
