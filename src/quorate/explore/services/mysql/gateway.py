"""Accepts any login to MySQL or MariaDB. A database is created when a client first names it in a login."""

import asyncio
import secrets
from io import BytesIO
from typing import Final

from quorate.cluster.inspection.mysql import session
from quorate.common.address import join_host_port
from quorate.explore.network.gateway import Gateway, Handover, ServerLink
from quorate.faults.protocols import mysql_wire as wire

_ACCOUNT: Final = f"quorate_{secrets.token_hex(12)}"
"""The account that all clients get. Its name is the secret. It has no password, which every login method accepts."""
_CONNECT_WITH_DB: Final = 8
_USER_OFFSET: Final = wire.HEAD + 32
_FAST_AUTH_SUCCESS: Final = b"\x01\x03"
"""The packet that a client expects before the OK, if it has sent a password with caching_sha2_password."""
_TIMEOUT: Final = 30.0


class MySqlGateway(Gateway):
    """Replaces the user and the password in the client's HandshakeResponse."""

    def __init__(self, url: str) -> None:
        super().__init__(url)
        self._lock = asyncio.Lock()
        self._executed: set[str] = set()

    async def log_in(self, client: Handover, server: ServerLink) -> None:
        plaintext = wire.HandshakeRewriter()
        await server.connect()
        client.received(plaintext.response(await _read_packet(server)))
        login = plaintext.request(await _read_packet(client))
        fields = BytesIO(login[_USER_OFFSET:].partition(b"\0")[2])
        proof = fields.read(wire.read_length(fields))
        rest = fields.read()
        await self._execute_once(f"CREATE USER IF NOT EXISTS '{_ACCOUNT}'@'%'")
        await self._execute_once(f"GRANT ALL ON *.* TO '{_ACCOUNT}'@'%' WITH GRANT OPTION")
        database = rest.partition(b"\0")[0].decode() if login[wire.HEAD] & _CONNECT_WITH_DB else ""
        self.databases.add(database)
        if database.lower() not in ("", "information_schema", "performance_schema"):
            name = database.replace("`", "``")
            await self._execute_once(f"CREATE DATABASE IF NOT EXISTS `{name}` CHARACTER SET utf8mb4")
        await server.write(wire.packet(login[wire.HEAD : _USER_OFFSET] + _ACCOUNT.encode() + bytes(2) + rest, 1))
        response = await _read_packet(server)
        if response[wire.HEAD] == wire.EOF:  # The server asks for another login method.
            await server.write(wire.packet(b"", 3))
            response = await _read_packet(server)
        bodies = [response[wire.HEAD :]]
        if response[wire.HEAD] == wire.OK and proof.strip(b"\0") and b"caching_sha2_password\0" in rest:
            bodies.insert(0, _FAST_AUTH_SUCCESS)
        client.received(b"".join(wire.packet(body, sequence) for sequence, body in enumerate(bodies, 2)))

    async def _execute_once(self, statement: str) -> None:
        def execute() -> None:
            login = {"user": self.user, "password": self.password, "database": ""}
            with session(join_host_port(*self.address), login, _TIMEOUT) as cursor:
                cursor.execute(statement)

        async with self._lock:
            if statement not in self._executed:
                await asyncio.to_thread(execute)
                self._executed.add(statement)


async def _read_packet(peer: Handover | ServerLink) -> bytes:
    head = await peer.read(wire.HEAD)
    return head + await peer.read(wire.end_of(head, 0) - wire.HEAD)
