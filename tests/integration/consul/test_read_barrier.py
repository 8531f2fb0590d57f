"""A leader that was replaced, or is about to be, does not know it yet: no ``?consistent`` read believes it."""

import asyncio
from pathlib import Path

import pytest
from tests.support.ensembles import OURS, THEIRS, Ensemble
from tests.support.registry import PATIENCE, call, fresh, stop

from quorate.registry.registry import Registry
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment


@pytest.mark.parametrize("kind", [OURS, THEIRS])
def test_a_leader_alone_makes_nobody_certain(kind: str, tmp_path: Path) -> None:
    async def main(ensemble: Ensemble) -> None:
        leader = ensemble.leader()
        registry = Registry(
            AsyncioEnvironment(asyncio.get_running_loop()), [(leader.host, leader.client_port)], "m1", "127.0.0.1:1"
        )
        registry.start()
        while not registry.members.alive:  # noqa: ASYNC110
            # its own writes would hold a sync up
            await asyncio.sleep(0.01)
        assert await call(lambda told: registry.sync_read(told, quorum=True))
        others = [member for member in ensemble.members if member is not leader]
        for member in others:
            member.pause()
        try:
            assert await call(registry.sync_read), "a sync is the leader's word alone"
            assert not await call(lambda told: registry.sync_read(told, quorum=True))
        finally:
            for member in others:
                member.resume()
        await fresh(registry)
        await stop(registry)

    with Ensemble([kind] * 3, tmp_path) as ensemble:
        asyncio.run(asyncio.wait_for(main(ensemble), PATIENCE))
