"""A client's session with the store, which makes each command take effect once, however often it is sent.

Source: the request ids of RIFL (Lee et al., 2015). Each command carries its sequence number, and the lowest sequence
number that still has no response.
"""

import asyncio
import secrets

from quorate.clients.kv.connection import ConnectionLostError
from quorate.clients.kv.errors import (
    DeadlineExceededError,
    LeaseExpiredError,
    OutcomeUnknownError,
    RequestRejectedError,
)
from quorate.clients.kv.keepalive import KeepAlive
from quorate.clients.kv.routing import Router
from quorate.common.time_units import MILLISECOND, MINUTE, SECOND
from quorate.servers.kv.protocol import commands, wire
from quorate.servers.kv.protocol.commands import pack_command
from quorate.servers.kv.protocol.results import Result, unpack_result

TTL = 1 * MINUTE
_OPEN_TIMEOUT = 10 * SECOND
"""The time limit of one attempt to open a session.

It is short, because the session's lifetime counts from the start of the attempt.
"""


class Session:
    """A session that is opened on first use. ``id`` is 0 until then."""

    def __init__(self, router: Router, keep_alive: KeepAlive) -> None:
        self.id = 0
        self._router = router
        self._keep_alive = keep_alive
        self._next = 1
        self._in_flight: dict[int, None] = {}
        self._opening: asyncio.Task[None] | None = None

    async def _opened(self, operation: str, deadline: float, seconds: float) -> None:
        """Wait for the session until ``deadline``. The attempt goes on after that, because other calls share it."""
        while True:
            opening = self._opening
            if opening is None or opening.done():
                opening = self._opening = asyncio.create_task(self._open())
                # Retrieve the exception, so that asyncio does not log it if every caller has stopped waiting.
                opening.add_done_callback(lambda task: task.cancelled() or task.exception())
            await asyncio.wait([opening], timeout=deadline - asyncio.get_running_loop().time())
            if not opening.done():
                raise DeadlineExceededError(operation, seconds, False, "no leader has opened a session")
            if not isinstance(opening.exception(), DeadlineExceededError):
                return opening.result()

    async def _open(self) -> None:
        body = wire.U32.pack(0) + pack_command(
            commands.OPEN_SESSION,
            commands.open_session_body(TTL // MILLISECOND, secrets.randbits(62) | commands.SESSION_CHOSEN),
        )
        began = asyncio.get_running_loop().time()
        _, response = await self._router.call(
            "open", wire.WRITE, body, began + _OPEN_TIMEOUT / SECOND, _OPEN_TIMEOUT / SECOND, write=False
        )
        id_ = self.id = unpack_result(response).numbers[0]
        self._keep_alive.track(id_, TTL / SECOND, began, lambda: self.lost(id_))

    def lost(self, id_: int) -> None:
        """Forget a session that the store has ended. The next command opens a new one."""
        self._keep_alive.untrack(id_)
        if self.id == id_:
            self.id = 0

    async def write(
        self, operation: str, kind: int, body: bytes, deadline: float, seconds: float, turn: int = 0
    ) -> Result:
        """Execute a command exactly once, and return its result.

        Raises DeadlineExceededError and the errors of ``result``.
        """
        return self.result(operation, await self.submit(operation, kind, body, deadline, seconds, turn))

    async def submit(
        self, operation: str, kind: int, body: bytes, deadline: float, seconds: float, turn: int = 0
    ) -> bytes:
        """Execute a command as ``write`` does, but return the encoded result."""
        if not self.id:
            await self._router.ready(deadline, seconds)
            await self._opened(operation, deadline, seconds)
        seq = self._next
        self._next += 1
        in_flight = self._in_flight
        in_flight[seq] = None
        try:
            acked = next(iter(in_flight))
            data = wire.U32.pack(turn) + pack_command(kind, body, self.id, seq, acked)
            router = self._router
            channel = router.leading()
            if channel is not None:
                try:
                    status, response = await channel.request(wire.WRITE, data, deadline)
                    if status == wire.DONE:
                        return response
                except ConnectionLostError, TimeoutError:
                    """The general path below resends the command with the same sequence number."""
            sent = channel is not None
            _, response = await router.call(operation, wire.WRITE, data, deadline, seconds, write=True, sent=sent)
            return response
        finally:
            # Release the sequence number even after a timeout, because the command will not be resent.
            del in_flight[seq]

    def result(self, operation: str, response: bytes) -> Result:
        """Decode a result whose status is OK, CONFLICT or LOCKED.

        For any other status, raise OutcomeUnknownError, LeaseExpiredError or RequestRejectedError.
        """
        result = unpack_result(response)
        if result.status in (commands.OK, commands.CONFLICT, commands.LOCKED):
            return result
        if result.status in (commands.NO_SESSION, commands.ALREADY_ACKED):
            self.lost(self.id)
            raise OutcomeUnknownError(f"{operation}: the session expired, so the outcome of the write is unknown")
        if result.status == commands.NO_LEASE:
            raise LeaseExpiredError(f"{operation}: {commands.MESSAGES[commands.NO_LEASE]}")
        raise RequestRejectedError(f"{operation}: {commands.MESSAGES[result.status]}")
