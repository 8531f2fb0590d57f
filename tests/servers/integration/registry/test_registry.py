"""All registry members see each other's writes, and a write applies only to the record that it has read."""

import asyncio
from collections.abc import Callable

import pytest
from tests.support.registry import Member, call, eventually, fresh, run, run_members

from lab.simulation.registry.instances import heartbeat, register
from quorate.servers.registry.registry import UNKNOWN, Registry
from quorate.servers.registry.state.records import CRITICAL, PASSING, Check, Instance, Key, Node

WEB = Instance("web", "w1", "n1", address="10.0.0.5", port=80, tags=("a",), checks=(Check("c"),), source="consul")
JOB = Instance("job", "j1", "n1", port=80)


def test_all_members_see_registration_update_and_deregistration() -> None:
    async def main(one: Registry, two: Registry) -> None:
        assert await call(register, one, WEB) is None
        instance = one.catalog.instance(WEB.key)
        assert instance is not None
        assert (instance.address, instance.health) == ("10.0.0.5", CRITICAL)
        await fresh(two)
        assert two.catalog.instances("web") == (instance,)
        assert one.catalog.index == two.catalog.index == instance.modified

        assert await call(heartbeat, one, WEB.key, "c") is None
        await eventually(lambda: two.catalog.instances("web")[0].health == PASSING)
        index = two.catalog.index_of("web")
        assert index > instance.modified

        # Repeating the heartbeat changes nothing.
        assert await call(heartbeat, two, WEB.key, "c") is None
        assert two.catalog.index_of("web") == index
        assert two.catalog.instances("web")[0].health == PASSING

        assert await call(one.deregister, WEB.key) is None
        await eventually(lambda: not two.catalog.instances("web"))
        assert two.catalog.services() == {}
        assert two.catalog.index == one.catalog.index > index
        assert await call(one.deregister, WEB.key) == UNKNOWN

    run(main)


def test_concurrent_updates_of_one_record_are_all_kept() -> None:
    async def main(one: Registry, two: Registry) -> None:
        assert await call(register, one, WEB) is None
        await fresh(two)

        def tagged(tag: str) -> Callable[[Instance | None], Instance]:
            def edit(before: Instance | None) -> Instance:
                assert before is not None
                return before._replace(tags=(*before.tags, tag))

            return edit

        changes = [call(registry.change, WEB.key, tagged(f"t{n}")) for n, registry in enumerate([one, two] * 10)]
        assert await asyncio.gather(*changes) == [None] * 20
        await fresh(one)
        assert sorted(one.catalog.instances("web")[0].tags) == sorted(["a", *(f"t{n}" for n in range(20))])

    run(main)


def test_deregistering_a_node_removes_its_instances() -> None:
    async def main(one: Registry, two: Registry) -> None:
        node = Node("db 1", address="10.0.0.9")
        assert await call(one.change_node, node.name, lambda _: node) is None
        for service in ("pg", "redis"):
            assert await call(register, one, Instance(service, service, "db 1")) is None
        await fresh(two)
        assert sorted(instance.key for instance in two.catalog.on_node("db 1")) == [
            Key("pg", "pg", "db 1"),
            Key("redis", "redis", "db 1"),
        ]
        assert list(two.catalog.nodes()) == ["db 1"]
        assert await call(two.deregister_node, "db 1") is None
        await fresh(one)
        assert not one.catalog.nodes()
        assert one.catalog.on_node("db 1") == ()

    run(main)


def test_restarted_member_has_the_same_indexes() -> None:
    async def main(leader: Member, follower: Member, late: Member) -> None:
        one, two = leader.registry, follower.registry
        assert await call(register, one, WEB) is None
        await late.stop()
        for number in range(30):
            assert await call(register, one, WEB._replace(id=f"w{number}")) is None
        assert await call(one.deregister, WEB.key) is None
        late.start()
        later = late.registry
        await fresh(later)
        await fresh(two)
        await eventually(lambda: later.catalog.index == one.catalog.index == two.catalog.index)
        assert later.catalog.index_of("web") == one.catalog.index_of("web")
        assert later.catalog.instances("web") == one.catalog.instances("web") == two.catalog.instances("web")

    run_members(main, 3)


@pytest.mark.parametrize("written", [None, JOB._replace(port=1)], ids=["removal", "change"])
def test_in_flight_write_does_not_change_a_recreated_record(written: Instance | None) -> None:
    async def main(leader: Member, follower: Member) -> None:
        one, two = follower.registry, leader.registry
        assert await call(register, one, JOB) is None
        (old,) = one.catalog.instances("job")
        held = follower.hold_write()
        change = asyncio.create_task(call(one.change, JOB.key, lambda before: written if before == old else before))
        release = await held
        assert await call(two.deregister, JOB.key) is None
        assert await call(register, two, JOB) is None
        (new,) = two.catalog.instances("job")
        release()
        assert await change is None
        assert one.catalog.instances("job") == (new,)

    run_members(main)


def test_in_flight_write_does_not_change_a_recreated_node() -> None:
    async def main(leader: Member, follower: Member) -> None:
        one, two = follower.registry, leader.registry
        assert await call(one.change_node, "host", lambda _: Node("host")) is None
        old, held = one.catalog.nodes()["host"], follower.hold_write()
        change = asyncio.create_task(call(one.change_node, "host", lambda before: None if before == old else before))
        release = await held
        assert await call(two.change_node, "host", lambda _: None) is None
        assert await call(two.change_node, "host", lambda _: Node("host")) is None
        release()
        assert await change is None
        assert one.catalog.nodes().get("host") == two.catalog.nodes()["host"]

    run_members(main)


@pytest.mark.slow
def test_concurrent_removals_at_two_members_all_succeed() -> None:
    async def main(one: Registry, two: Registry) -> None:
        jobs = [JOB._replace(id=f"j{number}") for number in range(500)]
        assert set(await asyncio.gather(*(call(register, one, job) for job in jobs))) == {None}
        removals = [call((one, two)[number % 2].deregister, job.key) for number, job in enumerate(jobs)]
        assert set(await asyncio.gather(*removals)) == {None}
        await fresh(one)
        assert one.catalog.instances("job") == ()

    run(main)
