"""A ``?consistent`` read does not trust a leader that has lost its quorum without noticing it yet."""

import asyncio
from pathlib import Path

import pytest
from tests.support.ensembles import THEIRS_IN_COMPAT, Ensemble
from tests.support.registry import TIMEOUT, call, fresh, stop

from quorate.registry.registry import Registry
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment


@pytest.mark.parametrize("kind", THEIRS_IN_COMPAT)
def test_quorum_read_fails_on_an_isolated_leader(kind: str, tmp_path: Path) -> None:
    async def main(ensemble: Ensemble) -> None:
        leader = ensemble.leader()
        registry = Registry(
            AsyncioEnvironment(asyncio.get_running_loop()), [(leader.host, leader.client_port)], "m1", "127.0.0.1:1"
        )
        registry.start()
        while not registry.members.alive:  # noqa: ASYNC110
            # The member's own writes would delay a sync.
            await asyncio.sleep(0.01)
        assert await call(lambda callback: registry.sync_read(callback, quorum=True))
        others = [member for member in ensemble.members if member is not leader]
        for member in others:
            member.pause()
        try:
            assert await call(registry.sync_read), "a plain sync needs only the leader"
            assert not await call(lambda callback: registry.sync_read(callback, quorum=True))
        finally:
            for member in others:
                member.resume()
        await fresh(registry)
        await stop(registry)

    with Ensemble([kind] * 3, tmp_path) as ensemble:
        asyncio.run(asyncio.wait_for(main(ensemble), TIMEOUT))
