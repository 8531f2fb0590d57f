"""All registry members see each other's writes, on Quorate's ensemble and on Apache's."""

import asyncio
from collections.abc import Callable

import pytest
from tests.support.clusters import servers_of
from tests.support.registry import call, fresh, hold_write, run, stop

from quorate.registry.catalog.records import CRITICAL, PASSING, Check, Instance, Key, Node
from quorate.registry.registry import ROOT, UNKNOWN, Registry
from quorate.zookeeper.client import requests

WEB = Instance("web", "w1", "n1", address="10.0.0.5", port=80, tags=("a",), checks=(Check("c"),), source="consul")
JOB = Instance("job", "j1", "n1", port=80)


def test_all_members_see_registration_update_and_deregistration(ensemble: str) -> None:
    async def main(one: Registry, two: Registry) -> None:
        assert await call(one.register, WEB) == ""
        instance = one.catalog.instance(WEB.key)
        assert instance is not None
        assert (instance.address, instance.health, instance.owner) == ("10.0.0.5", CRITICAL, "m1")
        await fresh(two)
        assert two.catalog.instances("web") == (instance,)
        assert one.catalog.index == two.catalog.index == instance.modified

        woken = asyncio.Event()
        two.catalog.watch("web", instance.modified, woken.set)
        assert await call(one.heartbeat, WEB.key, "c", PASSING, "fine") == ""
        await woken.wait()
        assert two.catalog.instances("web")[0].health == PASSING
        index = two.catalog.index_of("web")
        assert index > instance.modified

        # Repeating the heartbeat and the registration changes nothing.
        assert await call(two.heartbeat, WEB.key, "c", PASSING, "fine") == ""
        assert await call(two.register, WEB) == ""
        assert two.catalog.index_of("web") == index
        assert two.catalog.instances("web")[0].health == PASSING

        woken.clear()
        two.catalog.watch("web", index, woken.set)
        assert await call(one.deregister, WEB.key) == ""
        await woken.wait()
        assert two.catalog.instances("web") == ()
        assert two.catalog.services() == {}
        assert two.catalog.index == one.catalog.index > index
        assert await call(one.deregister, WEB.key) == UNKNOWN

    run(ensemble, main)


def test_concurrent_updates_of_one_record_are_all_kept(ensemble: str) -> None:
    async def main(one: Registry, two: Registry) -> None:
        assert await call(one.register, WEB) == ""
        await fresh(two)

        def tagged(tag: str) -> Callable[[Instance | None], Instance]:
            def edit(before: Instance | None) -> Instance:
                assert before is not None
                return before._replace(tags=(*before.tags, tag))

            return edit

        changes = [call(registry.change, WEB.key, tagged(f"t{n}")) for n, registry in enumerate([one, two] * 10)]
        assert await asyncio.gather(*changes) == [""] * 20
        await fresh(one)
        assert sorted(one.catalog.instances("web")[0].tags) == sorted(["a", *(f"t{n}" for n in range(20))])

    run(ensemble, main)


def test_deregistering_a_node_removes_its_instances(ensemble: str) -> None:
    async def main(one: Registry, two: Registry) -> None:
        node = Node("db 1", address="10.0.0.9")
        assert await call(one.change_node, node.name, lambda _: node) == ""
        for service in ("pg", "redis"):
            assert await call(one.register, Instance(service, "x", "db 1")) == ""
        await fresh(two)
        assert sorted(instance.key for instance in two.catalog.on_node("db 1")) == [
            Key("pg", "x", "db 1"),
            Key("redis", "x", "db 1"),
        ]
        assert list(two.catalog.nodes()) == ["db 1"]
        assert await call(two.deregister_node, "db 1") == ""
        await fresh(one)
        assert not one.catalog.nodes()
        assert one.catalog.on_node("db 1") == ()

    run(ensemble, main)


def test_removal_of_orphans_spares_a_node_that_is_registered_again(ensemble: str) -> None:
    async def main(one: Registry, two: Registry) -> None:
        orphan = JOB._replace(node="gone")
        assert await call(one.register, orphan) == ""
        held = hold_write(one)
        removal = asyncio.ensure_future(call(one.remove_orphans, ["gone"]))
        send = await held
        assert await call(two.change_node, "gone", lambda _: Node("gone")) == ""
        assert await call(two.register, orphan) == ""
        send()
        assert await removal == ""
        assert one.catalog.instance(orphan.key) is not None
        assert await call(one.change_node, "gone", lambda _: None) == ""
        assert await call(one.remove_orphans, ["gone"]) == ""
        assert "gone" not in one.catalog.nodes()

    run(ensemble, main)


def test_late_member_has_the_same_index(ensemble: str) -> None:
    async def main(one: Registry, two: Registry) -> None:
        for number in range(30):
            assert await call(one.register, WEB._replace(id=f"w{number}")) == ""
        assert await call(one.deregister, WEB.key) == ""
        later = Registry(one.env, servers_of(ensemble), "m3")
        later.start()
        await fresh(later)
        await fresh(two)
        assert later.catalog.index == one.catalog.index == two.catalog.index
        assert later.catalog.index_of("web") == one.catalog.index_of("web")
        assert later.catalog.instances("web") == one.catalog.instances("web") == two.catalog.instances("web")
        await stop(later)

    run(ensemble, main)


def test_invalid_record_is_ignored_and_can_be_replaced(ensemble: str) -> None:
    async def main(one: Registry, two: Registry) -> None:
        assert await call(one.register, WEB) == ""
        path = f"{ROOT}/services/web/w1@n1"
        reply = await call(one._ensemble.submit, requests.set_data(path, b"nonsense"))
        assert reply.code == 0
        await fresh(two)
        assert two.catalog.instances("web") == ()
        assert await call(two.register, WEB) == ""
        assert two.catalog.instances("web")[0].address == WEB.address

    run(ensemble, main)


@pytest.mark.parametrize("step", ["_soon", "_submit"], ids=["before the read", "during the read"])
@pytest.mark.parametrize("written", [None, JOB._replace(port=1)], ids=["removal", "change"])
def test_stale_write_does_not_change_a_new_record_after_its_notification(
    ensemble: str, step: str, written: Instance | None
) -> None:
    async def main(one: Registry, two: Registry) -> None:
        assert await call(one.register, JOB) == ""
        (old,) = one.catalog.instances("job")
        cache = one._ensemble._caches[0]
        original, held = getattr(cache, step), []
        setattr(cache, step, lambda *arguments: held.append(arguments))
        assert await call(two.deregister, JOB.key) == ""
        assert await call(two.register, JOB) == ""
        (new,) = two.catalog.instances("job")
        # The watch fires before the sync completes.
        await call(one._ensemble.submit, requests.sync("/"))

        def change(done: Callable[[str], None]) -> None:
            one.change(JOB.key, lambda before: written if before == old else before, done)
            setattr(cache, step, original)
            for arguments in held:
                original(*arguments)

        assert await call(change) == ""
        assert new.version == old.version
        await fresh(two)
        assert two.catalog.instances("job") == (new,)

    run(ensemble, main)
