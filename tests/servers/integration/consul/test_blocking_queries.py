"""Blocking queries on one service share one response, and each query waits for its own index."""

import asyncio

from tests.support.consul_api import ConsulApi, index_of, ports
from tests.support.registry import Member, run_members

MANY = 100
"""More queries than the server completes in one batch."""


def test_change_wakes_all_blocking_queries() -> None:
    async def main(only: Member) -> None:
        member = ConsulApi(only)
        seen = await member.send("GET", "health/service/web")[1]
        assert ports(seen) == []
        for port in (80, 81):
            # The service does not exist yet in the first round, and exists in the second.
            index = index_of(seen)
            waiting = [member.send("GET", "health/service/web", index=str(index)) for _ in range(MANY)]
            later = member.send("GET", "health/service/web", index=str(index + 10**6))
            cancelled = member.send("GET", "health/service/web", index=str(index))
            cancelled[0].cancel()
            pretty = member.send("GET", "health/service/web", index=str(index), pretty="")
            await member.register(port)
            responses = await asyncio.gather(*[future for _, future in waiting])
            assert {response.body for response in responses} == {responses[0].body}
            assert ports(responses[0]) == [port]
            assert ports(await pretty[1]) == [port]
            assert b"\n" not in responses[0].body
            assert not later[1].done()
            assert not cancelled[1].done()
            later[0].cancel()
            seen = responses[0]

    run_members(main, 1)
