"""Clients that wait for one service: one answer serves them all, and each is held to the index that it gave."""

import asyncio
from pathlib import Path

from tests.support.consul_api import ConsulApi, index_of, ports
from tests.support.ensembles import OURS, Ensemble
from tests.support.registry import run

from quorate.registry.registry import Registry

MANY = 100
"""More than are answered at once."""


def test_a_change_reaches_all_who_wait_for_it(tmp_path: Path) -> None:
    async def main(registry: Registry, _: Registry) -> None:
        member = ConsulApi(registry)
        seen = await member.send("GET", "health/service/web")[1]
        assert ports(seen) == []
        for port in (80, 81):
            # first for a service that is not there yet, then for one that is
            index = index_of(seen)
            waiting = [member.send("GET", "health/service/web", index=str(index)) for _ in range(MANY)]
            later = member.send("GET", "health/service/web", index=str(index + 10**6))
            gone = member.send("GET", "health/service/web", index=str(index))
            gone[0].cancel()
            pretty = member.send("GET", "health/service/web", index=str(index), pretty="")
            await member.register(port)
            answers = await asyncio.gather(*[answer for _, answer in waiting])
            assert {response.body for response in answers} == {answers[0].body}
            assert ports(answers[0]) == [port]
            assert ports(await pretty[1]) == [port]
            assert b"\n" not in answers[0].body
            assert not later[1].done()
            assert not gone[1].done()
            later[0].cancel()
            seen = answers[0]

    with Ensemble([OURS], tmp_path) as ensemble:
        run(ensemble, main)
