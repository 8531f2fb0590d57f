"""A client's session with one shard: names its commands, so that each has one effect however often it is sent.

Sources: the request ids of RIFL (Lee and others, 2015): a number for each command, and the first one not answered with each.
"""

import asyncio
import secrets

from quorate.kv.client.connection import ConnectionLost
from quorate.kv.client.errors import LeaseExpired, OutcomeUnknown, Refused
from quorate.kv.client.keepalive import Keeper
from quorate.kv.client.routing import Router
from quorate.kv.protocol import commands, wire
from quorate.kv.protocol.commands import pack_command
from quorate.kv.protocol.results import Result, unpack_result

TTL_MS = 60_000
_OPEN_SECONDS = 10.0


class Session:
    """``id`` is 0 until it is opened."""

    def __init__(self, router: Router, keeper: Keeper, group: int) -> None:
        self.id = 0
        self.group = group
        self._router = router
        self._keeper = keeper
        self._next = 1
        self._under_way: dict[int, None] = {}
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
        _, answer = await self._router.call(
            "open", self.group, wire.WRITE, body, began + _OPEN_SECONDS, _OPEN_SECONDS, write=False
        )
        id_ = self.id = unpack_result(answer).numbers[0]
        self._keeper.hold(self.group, id_, TTL_MS / 1000, began, lambda: self.lost(id_))

    def lost(self, id_: int) -> None:
        """The store does not know it any more: another one is opened for the next command."""
        self._keeper.let_go(self.group, id_)
        if self.id == id_:
            self.id = 0

    async def write(self, what: str, kind: int, body: bytes, deadline: float, seconds: float, turn: int = 0) -> Result:
        """Carry out a command once. Raises DeadlineExceeded, OutcomeUnknown, LeaseExpired, Refused."""
        return self.result(what, await self.answer(what, kind, body, deadline, seconds, turn))

    async def answer(self, what: str, kind: int, body: bytes, deadline: float, seconds: float, turn: int = 0) -> bytes:
        """The same; the result as bytes, for ``result``."""
        if not self.id:
            await self._opened()
        seq = self._next
        self._next += 1
        under_way = self._under_way
        under_way[seq] = None
        try:
            acked = next(iter(under_way))
            data = wire.TWO_U32.pack(self.group, turn) + pack_command(kind, body, self.id, seq, acked)
            router = self._router
            channel = router.leading(router.current(self.group))
            if channel is not None:
                try:
                    status, answer = await channel.request(wire.WRITE, data, deadline)
                    if status == wire.DONE:
                        return answer
                except (ConnectionLost, TimeoutError):
                    """Asked again below, with the same name."""
            sent = channel is not None
            _, answer = await router.call(what, self.group, wire.WRITE, data, deadline, seconds, write=True, sent=sent)
            return answer
        finally:
            # also when the time is up: nobody will ask for its answer again
            del under_way[seq]

    def result(self, what: str, answer: bytes) -> Result:
        """OK, CONFLICT or LOCKED. Raises OutcomeUnknown, LeaseExpired, Refused."""
        result = unpack_result(answer)
        if result.status in (commands.OK, commands.CONFLICT, commands.LOCKED):
            return result
        if result.status in (commands.NO_SESSION, commands.ANSWERED):
            self.lost(self.id)
            raise OutcomeUnknown(f"{what}: the session expired, so whether it was done is not known")
        if result.status == commands.NO_LEASE:
            raise LeaseExpired(f"{what}: {commands.MESSAGES[commands.NO_LEASE]}")
        raise Refused(f"{what}: {commands.MESSAGES[result.status]}")
