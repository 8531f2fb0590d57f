"""Heartbeats, TTL expiry, and failover when the member that received the heartbeats stops."""

import asyncio
from collections.abc import Callable, Sequence

from tests.support.registry import call, fresh, run, stop

from quorate.registry.catalog.records import CRITICAL, PASSING, TTL, Check, Instance
from quorate.registry.registry import Registry

LEASE = Check("lease", status=PASSING, kind=TTL, ttl_ms=4000)
WEB = Instance("web", "w1", "n1", checks=(LEASE,))


async def until(registry: Registry, condition: Callable[[Sequence[Instance]], bool]) -> None:
    """Watch the instances of ``web`` until they meet the condition. Return at once if they already do."""
    await fresh(registry)
    while not condition(registry.catalog.instances("web")):
        changed = asyncio.Event()
        registry.catalog.watch("web", registry.catalog.index_of("web"), changed.set)
        await changed.wait()


def test_expired_check_turns_critical_and_the_instance_is_removed(ensemble: str) -> None:
    async def main(one: Registry, two: Registry) -> None:
        check = LEASE._replace(ttl_ms=100, remove_after_ms=3000, output="all well")
        assert await call(one.register, WEB._replace(checks=(check,))) == ""
        await until(two, lambda found: not found or found[0].health != PASSING)
        (found,) = two.catalog.instances("web")
        assert (found.health, found.checks[0].output) == (
            CRITICAL,
            "TTL expired (last output before timeout follows): all well",
        )
        await until(two, lambda found: not found)

    run(ensemble, main)


def test_expired_lease_removes_the_instance_in_any_status(ensemble: str) -> None:
    async def main(one: Registry, two: Registry) -> None:
        check = LEASE._replace(ttl_ms=100, remove_after_ms=0, status=CRITICAL)
        assert await call(one.register, WEB._replace(checks=(check,))) == ""
        await until(two, lambda found: not found)

    run(ensemble, main)


def test_heartbeats_at_any_member_keep_an_instance_without_writes(ensemble: str) -> None:
    async def main(one: Registry, two: Registry) -> None:
        assert await call(one.register, WEB) == ""
        await fresh(two)
        index = two.catalog.index
        for _ in range(80):  # This lasts twice the TTL.
            await asyncio.sleep(0.1)
            assert await call(two.heartbeat, WEB.key, "lease", PASSING, "") == ""
        await fresh(two)
        assert (two.catalog.index, two.catalog.instances("web")[0].health) == (index, PASSING)

    run(ensemble, main)


def test_another_member_takes_over_from_a_stopped_one(ensemble: str) -> None:
    async def main(one: Registry, two: Registry) -> None:
        assert await call(one.register, WEB) == ""
        await fresh(two)
        assert two.members.owner(two.catalog.instances("web")[0]) == "m1"
        await stop(one)
        await until(two, lambda found: found[0].health != PASSING)
        assert two.members.owner(two.catalog.instances("web")[0]) == "m2"
        assert two.catalog.instances("web")[0].health == CRITICAL

    run(ensemble, main)


def test_heartbeat_is_written_if_no_other_member_is_reachable(ensemble: str) -> None:
    async def main(one: Registry, two: Registry) -> None:
        assert await call(one.register, WEB._replace(checks=(LEASE._replace(ttl_ms=600_000),))) == ""
        await fresh(two)
        two.members.found("m1", "127.0.0.1:1")
        assert await call(two.heartbeat, WEB.key, "lease", PASSING, "") == ""
        await fresh(one)
        assert one.catalog.instances("web")[0].checks[0].stamp == 1

    run(ensemble, main)
