"""Members of the registry on an ensemble of ours and on Apache's: what one writes, all see."""

import asyncio
from collections.abc import Callable, Iterator

import pytest
from tests.support.ensembles import OURS, THEIRS, Ensemble
from tests.support.registry import call, fresh, run, stop

from quorate.registry.catalog.records import CRITICAL, OWN_NODE, PASSING, Check, Instance, Key, Node
from quorate.registry.registry import ROOT, UNKNOWN, Registry
from quorate.zookeeper.client import requests

WEB = Instance("web", "w1", address="10.0.0.5", port=80, tags=("a",), checks=(Check("c"),), source="consul")
JOB = Instance("job", "j1", port=80)


@pytest.fixture(scope="module", params=[OURS, THEIRS])
def ensemble(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Ensemble]:
    with Ensemble([request.param], tmp_path_factory.mktemp(request.param)) as members:
        yield members


def test_all_members_see_a_registration_its_changes_and_its_end(ensemble: Ensemble) -> None:
    async def main(one: Registry, two: Registry) -> None:
        assert await call(one.register, WEB) == ""
        mine = one.catalog.instance(WEB.key)
        assert mine is not None
        assert (mine.address, mine.health, mine.owner) == ("10.0.0.5", CRITICAL, "m1")
        await fresh(two)
        assert two.catalog.instances("web") == (mine,)
        assert one.catalog.index == two.catalog.index == mine.modified

        woken = asyncio.Event()
        two.catalog.watch("web", mine.modified, woken.set)
        assert await call(one.heartbeat, WEB.key, "c", PASSING, "fine") == ""
        await woken.wait()
        assert two.catalog.instances("web")[0].health == PASSING
        index = two.catalog.index_of("web")
        assert index > mine.modified

        # the same again changes nothing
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


def test_changes_of_one_record_by_two_members_at_once_are_all_kept(ensemble: Ensemble) -> None:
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


def test_a_node_goes_with_its_instances(ensemble: Ensemble) -> None:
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
        assert list(two.catalog.nodes()) == [OWN_NODE, "db 1"]
        assert await call(two.deregister_node, "db 1") == ""
        await fresh(one)
        assert list(one.catalog.nodes()) == [OWN_NODE]
        assert one.catalog.on_node("db 1") == ()

    run(ensemble, main)


def test_a_member_that_comes_later_has_the_same_index(ensemble: Ensemble) -> None:
    async def main(one: Registry, two: Registry) -> None:
        for number in range(30):
            assert await call(one.register, WEB._replace(id=f"w{number}")) == ""
        assert await call(one.deregister, WEB.key) == ""
        later = Registry(one.env, [(ensemble.members[0].host, ensemble.members[0].client_port)], "m3")
        later.start()
        await fresh(later)
        await fresh(two)
        assert later.catalog.index == one.catalog.index == two.catalog.index
        assert later.catalog.index_of("web") == one.catalog.index_of("web")
        assert later.catalog.instances("web") == one.catalog.instances("web") == two.catalog.instances("web")
        await stop(later)

    run(ensemble, main)


def test_what_is_no_record_is_left_out_and_can_be_replaced(ensemble: Ensemble) -> None:
    async def main(one: Registry, two: Registry) -> None:
        assert await call(one.register, WEB) == ""
        path = f"{ROOT}/services/web/w1"
        reply = await call(one._ensemble.submit, requests.set_data(path, b"nonsense"))
        assert reply.code == 0
        await fresh(two)
        assert two.catalog.instances("web") == ()
        assert await call(two.register, WEB) == ""
        assert two.catalog.instances("web")[0].address == WEB.address

    run(ensemble, main)


@pytest.mark.parametrize("step", ["_soon", "_submit"], ids=["before the read", "during the read"])
@pytest.mark.parametrize("written", [None, JOB._replace(port=1)], ids=["removal", "change"])
def test_a_write_for_an_old_record_spares_a_new_one_that_was_told_of(
    ensemble: Ensemble, step: str, written: Instance | None
) -> None:
    async def main(one: Registry, two: Registry) -> None:
        assert await call(one.register, JOB) == ""
        (old,) = one.catalog.instances("job")
        mirror = one._ensemble._caches[0]
        go_on, held = getattr(mirror, step), []
        setattr(mirror, step, lambda *arguments: held.append(arguments))
        assert await call(two.deregister, JOB.key) == ""
        assert await call(two.register, JOB) == ""
        (new,) = two.catalog.instances("job")
        # the watch fires before this is answered
        await call(one._ensemble.submit, requests.sync("/"))

        def change(done: Callable[[str], None]) -> None:
            one.change(JOB.key, lambda before: written if before == old else before, done)
            setattr(mirror, step, go_on)
            for arguments in held:
                go_on(*arguments)

        assert await call(change) == ""
        assert new.version == old.version
        await fresh(two)
        assert two.catalog.instances("job") == (new,)

    run(ensemble, main)
