"""A write for one record never changes its successor, although both znodes have the same path and version."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest
from tests.support.registry import call, fresh, hold_write, run

from quorate.registry.catalog import tree_cache
from quorate.registry.catalog.records import Instance, Node
from quorate.registry.catalog.writer import UNKNOWN
from quorate.registry.registry import ROOT, Registry
from quorate.zookeeper.client import requests

JOB = Instance("job", "j1", "n1", port=80)
PATH = f"{ROOT}/services/job/j1@n1"
WRITES = pytest.mark.parametrize("written", [None, JOB._replace(port=1)], ids=["removal", "change"])


async def guards(registry: Registry) -> list[str]:
    reply = await call(registry._ensemble.submit, requests.get_children(f"{ROOT}/guards"))
    return [] if reply.code else [f"{ROOT}/guards/{name}" for name in reply.value[0]]


async def delete_guards(registry: Registry) -> None:
    """Delete all guard znodes, as on an ensemble in which no record was changed or removed yet."""
    for path in [*await guards(registry), f"{ROOT}/guards"]:
        await call(registry._ensemble.submit, requests.delete(path))
    await fresh(registry)


async def recreate(registry: Registry) -> Instance:
    assert await call(registry.deregister, JOB.key) == ""
    assert await call(registry.register, JOB) == ""
    return registry.catalog.instances("job")[0]


@WRITES
@pytest.mark.parametrize("removals", [0, 1, 2])
def test_in_flight_write_does_not_change_a_recreated_record(
    ensemble: str, written: Instance | None, removals: int
) -> None:
    async def main(one: Registry, two: Registry) -> None:
        await delete_guards(one)
        assert await call(one.register, JOB) == ""
        for _ in range(removals):
            await recreate(one)
        (old,) = one.catalog.instances("job")
        held = hold_write(one)
        change = asyncio.create_task(call(one.change, JOB.key, lambda before: written if before == old else before))
        release = await held
        new = await recreate(two)
        assert new.version == old.version
        release()
        assert await change == ""
        assert one.catalog.instances("job") == (new,)

    run(ensemble, main)


def test_in_flight_write_does_not_change_a_recreated_node(ensemble: str) -> None:
    async def main(one: Registry, two: Registry) -> None:
        assert await call(one.change_node, "host", lambda _: Node("host")) == ""
        old, held = one.catalog.nodes()["host"], hold_write(one)
        change = asyncio.create_task(call(one.change_node, "host", lambda before: None if before == old else before))
        release = await held
        assert await call(two.change_node, "host", lambda _: None) == ""
        assert await call(two.change_node, "host", lambda _: Node("host")) == ""
        release()
        assert await change == ""
        assert one.catalog.nodes().get("host") == two.catalog.nodes()["host"]
        assert await call(one.deregister_node, "host") == ""

    run(ensemble, main)


@WRITES
def test_guard_read_before_its_record_blocks_a_stale_write(ensemble: str, written: Instance | None) -> None:
    async def main(one: Registry, two: Registry) -> None:
        await delete_guards(one)
        assert await call(one.register, JOB) == ""
        old = await recreate(one)
        (guard,) = await guards(one)
        cache = one._ensemble._caches[0]
        reads: asyncio.Queue[tuple[Any, ...]] = asyncio.Queue()
        rounds: list[Callable[[], None]] = []
        with pytest.MonkeyPatch.context() as patch:
            # Only a round that has used all its passes delivers the guard without the record.
            patch.setattr(tree_cache, "_PASSES_MAX", 1)
            # A refresh starts for the guard alone, as it does after the removal of another record.
            patch.setattr(cache, "_submit", lambda *arguments: reads.put_nowait(arguments))
            await call(two._ensemble.submit, requests.set_data(guard, b""))
            read = await reads.get()
            new = await recreate(two)
            patch.setattr(cache, "_soon", rounds.append)
            one._ensemble.submit(*read)
            await call(one._ensemble.submit, requests.sync("/"))

        def change(done: Callable[[str], None]) -> None:
            one.change(JOB.key, lambda before: written if before == old else before, done)
            rounds.pop()()

        assert await call(change) == ""
        assert one.catalog.instances("job") == (new,)

    run(ensemble, main)


@pytest.mark.parametrize("after", [1, 2], ids=["before it is read", "after it is read"])
def test_write_over_an_invalid_record_does_not_change_a_new_record(ensemble: str, after: int) -> None:
    async def main(one: Registry, two: Registry) -> None:
        # This instance keeps the service's znode from being deleted.
        assert await call(one.register, JOB._replace(id="other")) == ""
        assert (await call(one._ensemble.submit, requests.create(PATH, b"nonsense"))).code == 0
        held = hold_write(one, after)
        change = asyncio.create_task(call(one.change, JOB.key, lambda before: before or JOB._replace(port=1)))
        release = await held
        assert await call(two.register, JOB) == ""
        new = await recreate(two)
        release()
        assert await change == ""
        assert one.catalog.instance(JOB.key) == new

    run(ensemble, main)


def test_concurrent_removals_cause_few_retries(
    ensemble: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async def main(one: Registry, two: Registry) -> None:
        await delete_guards(one)
        jobs = [JOB._replace(id=f"j{number}") for number in range(2000)]
        assert set(await asyncio.gather(*(call(one.register, job) for job in jobs))) == {""}
        assert await guards(one) == [], "a registration creates no guard"
        await fresh(two)
        sent: list[object] = []
        for link in (one._ensemble, two._ensemble):
            monkeypatch.setattr(link, "submit", lambda *given, submit=link.submit: sent.append(submit(*given)))
        removals = [call((one, two)[number % 2].deregister, job.key) for number, job in enumerate(jobs)]
        caplog.clear()
        errors = set(await asyncio.gather(*removals))
        if "lost the connection to the ensemble" in caplog.text:
            # A removal whose reply was lost is repeated, and then finds no record.
            errors.discard(UNKNOWN)
        assert errors == {""}
        assert len(sent) < 3 * len(jobs)
        await fresh(one)
        assert one.catalog.instances("job") == ()

    run(ensemble, main)
