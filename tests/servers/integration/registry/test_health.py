"""Heartbeats, TTL expiry, and failover when the member that accepted the registration stops."""

import asyncio

import pytest
from tests.support.registry import Member, call, eventually, fresh, run, run_members

from lab.simulation.registry.instances import heartbeat, register
from quorate.common.time_units import MILLISECOND
from quorate.servers.registry.registry import Registry
from quorate.servers.registry.state.records import CRITICAL, PASSING, TTL, Check, Instance

LEASE = Check("lease", status=PASSING, kind=TTL, ttl_ms=3_600_000)
WEB = Instance("web", "w1", "n1", checks=(LEASE,))
WHOLE_TTL = LEASE.ttl_ms * MILLISECOND


def test_expired_check_turns_critical_and_the_instance_is_removed() -> None:
    async def main(one: Registry, two: Registry) -> None:
        check = LEASE._replace(ttl_ms=100, remove_after_ms=LEASE.ttl_ms, output="all well")
        assert await call(register, two, WEB._replace(checks=(check,))) is None
        await eventually(lambda: two.catalog.instances("web")[0].health != PASSING)
        (found,) = two.catalog.instances("web")
        assert (found.health, found.checks[0].output) == (
            CRITICAL,
            "TTL expired (last output before timeout follows): all well",
        )
        await fresh(one)
        one.health.age(WHOLE_TTL)
        await eventually(lambda: not two.catalog.instances("web"))

    run(main)


def test_all_checks_of_a_record_expire() -> None:
    async def main(one: Registry, two: Registry) -> None:
        checks = tuple(LEASE._replace(id=f"c{number}", ttl_ms=100) for number in range(8))
        assert await call(register, two, WEB._replace(checks=checks)) is None
        await eventually(lambda: {check.status for check in two.catalog.instances("web")[0].checks} == {CRITICAL})

    run(main)


def test_heartbeats_at_any_member_keep_an_instance_and_its_index() -> None:
    async def main(one: Registry, two: Registry) -> None:
        assert await call(register, one, WEB) is None
        index = one.catalog.index
        for receiver in (two, two, two, one, one, one):
            for registry in (one, two):
                registry.health.age(WHOLE_TTL // 2)
            assert await call(heartbeat, receiver, WEB.key, "lease") is None
            await fresh(one)
            await fresh(two)
        assert (two.catalog.index, two.catalog.instances("web")[0].health) == (index, PASSING)
        one.health.age(WHOLE_TTL)
        await eventually(lambda: two.catalog.instances("web")[0].health == CRITICAL)

    run(main)


def test_another_member_takes_over_from_a_stopped_one() -> None:
    async def main(leader: Member, first: Member, second: Member) -> None:
        one, two = first.registry, second.registry
        assert await call(register, one, WEB) is None
        await fresh(two)
        await first.stop()
        await eventually(lambda: one.member not in two.members.alive)
        leader.registry.health.age(WHOLE_TTL)
        await eventually(lambda: two.catalog.instances("web")[0].health == CRITICAL)

    run_members(main, 3)


@pytest.mark.parametrize("recreated", [False, True], ids=["heartbeat", "new record"])
def test_in_flight_expiry_does_not_undo_a_later_write(recreated: bool) -> None:
    async def main(leader: Member, follower: Member) -> None:
        one, two = leader.registry, follower.registry
        assert await call(register, one, WEB) is None
        held = leader.hold_write()
        one.health.age(WHOLE_TTL)
        release = await held
        if recreated:
            assert await call(two.deregister, WEB.key) is None
            assert await call(register, two, WEB) is None
        else:
            assert await call(heartbeat, two, WEB.key, "lease") is None
        (alive,) = two.catalog.instances("web")
        release()
        # This write follows the expiry in the log.
        assert await call(register, one, Instance("other", "o1", "n2")) is None
        await asyncio.gather(fresh(one), fresh(two))
        assert one.catalog.instances("web") == two.catalog.instances("web") == (alive,)

    run_members(main)
