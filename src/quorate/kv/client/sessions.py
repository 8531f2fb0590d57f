"""A client's session with one shard: names its commands, so that each has one effect however often it is sent.

Sources: the request ids of RIFL (Lee and others, 2015): a number for each command, and the first one not answered with each.
"""

import asyncio
import secrets

from quorate.kv.client.connection import ConnectionLostError
from quorate.kv.client.errors import LeaseExpiredError, OutcomeUnknownError, RequestRejectedError
from quorate.kv.client.keepalive import KeepAlive
from quorate.kv.client.routing import Router
from quorate.kv.protocol import commands, wire
from quorate.kv.protocol.commands import pack_command
from quorate.kv.protocol.results import Result, unpack_result

TTL_MS = 60_000
_OPEN_SECONDS = 10.0


class Session:
    """``id`` is 0 until it is opened."""

    def __init__(self, router: Router, keep_alive: KeepAlive, group: int) -> None:
        self.id = 0
        self.group = group
        self._router = router
        self._keep_alive = keep_alive
        self._next = 1
        self._in_flight: dict[int, None] = {}
        self._opening: asyncio.Task[None] | None = None

    async def _opened(self) -> None:
        opening = self._opening
        if opening is None or opening.done():
            opening = self._opening = asyncio.create_task(self._open())
        await asyncio.shield(opening)

    async def _open(self) -> None:
        body = wire.TWO_U32.pack(self.group, 0) + pack_command(
            commands.OPEN_SESSION, commands.open_session_body(TTL_MS, secrets.randbits(62) | commands.SESSION_CHOSEN)
        )
        began = asyncio.get_running_loop().time()
        _, response = await self._router.call(
            "open", self.group, wire.WRITE, body, began + _OPEN_SECONDS, _OPEN_SECONDS, write=False
        )
        id_ = self.id = unpack_result(response).numbers[0]
        self._keep_alive.track(self.group, id_, TTL_MS / 1000, began, lambda: self.lost(id_))

    def lost(self, id_: int) -> None:
        """The store does not know it any more: another one is opened for the next command."""
        self._keep_alive.untrack(self.group, id_)
        if self.id == id_:
            self.id = 0

    async def write(
        self, operation: str, kind: int, body: bytes, deadline: float, seconds: float, turn: int = 0
    ) -> Result:
        """Carry out a command once. Raises DeadlineExceeded, OutcomeUnknown, LeaseExpired, Refused."""
        return self.result(operation, await self.submit(operation, kind, body, deadline, seconds, turn))

    async def submit(
        self, operation: str, kind: int, body: bytes, deadline: float, seconds: float, turn: int = 0
    ) -> bytes:
        """The same; the result as bytes, for ``result``."""
        if not self.id:
            await self._opened()
        seq = self._next
        self._next += 1
        in_flight = self._in_flight
        in_flight[seq] = None
        try:
            acked = next(iter(in_flight))
            data = wire.TWO_U32.pack(self.group, turn) + pack_command(kind, body, self.id, seq, acked)
            router = self._router
            channel = router.leading(router.current(self.group))
            if channel is not None:
                try:
                    status, response = await channel.request(wire.WRITE, data, deadline)
                    if status == wire.DONE:
                        return response
                except (ConnectionLostError, TimeoutError):
                    """Asked again below, with the same name."""
            sent = channel is not None
            _, response = await router.call(
                operation, self.group, wire.WRITE, data, deadline, seconds, write=True, sent=sent
            )
            return response
        finally:
            # also when the time is up: nobody will ask for its answer again
            del in_flight[seq]

    def result(self, operation: str, response: bytes) -> Result:
        """OK, CONFLICT or LOCKED. Raises OutcomeUnknown, LeaseExpired, Refused."""
        result = unpack_result(response)
        if result.status in (commands.OK, commands.CONFLICT, commands.LOCKED):
            return result
        if result.status in (commands.NO_SESSION, commands.ALREADY_ACKED):
            self.lost(self.id)
            raise OutcomeUnknownError(f"{operation}: the session expired, so whether it was done is not known")
        if result.status == commands.NO_LEASE:
            raise LeaseExpiredError(f"{operation}: {commands.MESSAGES[commands.NO_LEASE]}")
        raise RequestRejectedError(f"{operation}: {commands.MESSAGES[result.status]}")
