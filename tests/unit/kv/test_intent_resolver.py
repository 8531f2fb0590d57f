"""A client's write to a locked key, on an event loop with virtual time."""

import asyncio

import pytest
from tests.unit.kv.virtual_time import run

from quorate.kv.client.errors import DeadlineExceededError
from quorate.kv.client.intent_resolver import IntentResolver
from quorate.kv.protocol import commands
from quorate.kv.protocol.results import Locker, Result

LATENCY_S = 0.1


class LockedStore:
    """Responds to every write with LOCKED after LATENCY_S. The blocking transaction is never decided."""

    async def settle(self, group: int, id_: bytes, deadline: float, seconds: float) -> bool:
        return False

    async def submit(
        self, operation: str, group: int, kind: int, body: bytes, deadline: float, seconds: float
    ) -> Result:
        await asyncio.sleep(LATENCY_S)
        if asyncio.get_running_loop().time() > deadline:
            raise DeadlineExceededError(operation, seconds, maybe_done=True)
        result = Result(commands.LOCKED, 1)
        result.lockers = [Locker(b"transaction/store", b"", 0)]
        return result


def test_no_attempt_starts_too_close_to_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    """The caller gets a definite "locked" result instead of an unknown outcome."""

    async def work() -> None:
        loop = asyncio.get_running_loop()
        monkeypatch.setattr("quorate.kv.client.intent_resolver.time", loop)
        resolver = IntentResolver(LockedStore())
        for hundredths in range(100, 200):
            seconds = hundredths / 100
            result = await resolver.execute("put", 1, commands.COMMIT, b"", loop.time() + seconds, seconds)
            assert result.status == commands.LOCKED

    run(work())
