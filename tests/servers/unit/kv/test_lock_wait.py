"""A client's write to a locked key, on an event loop with virtual time."""

import asyncio

import pytest
from tests.servers.unit.kv.virtual_time import run

from quorate.clients.kv.errors import DeadlineExceededError, LockedError
from quorate.clients.kv.requests import Requests
from quorate.clients.kv.routing import Router
from quorate.servers.kv.protocol import commands
from quorate.servers.kv.protocol.results import Locker, Result

LATENCY_S = 0.1


class LockedStore(Requests):
    """Responds to every write with LOCKED after LATENCY_S. The blocking transaction is never finished."""

    async def submit(self, operation: str, kind: int, body: bytes, deadline: float, seconds: float) -> Result:
        await asyncio.sleep(LATENCY_S)
        if asyncio.get_running_loop().time() > deadline:
            raise DeadlineExceededError(operation, seconds, maybe_done=True)
        result = Result(commands.LOCKED, 1)
        result.lockers = [Locker(b"transaction/store", 0)]
        return result


def test_no_attempt_starts_too_close_to_deadline() -> None:
    """The caller gets a definite "locked" result instead of an unknown outcome."""

    async def work() -> None:
        loop = asyncio.get_running_loop()
        store = LockedStore(Router([]))
        first = await store.submit("put", commands.COMMIT, b"", loop.time() + 1, 1)
        for hundredths in range(100, 200):
            seconds = hundredths / 100
            with pytest.raises(LockedError):
                await store.resolve("put", commands.COMMIT, b"", loop.time() + seconds, seconds, first=first)

    run(work())
