"""Expiry votes among three members: with wrong addresses, on frequently written records, and on many checks."""

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from typing import Any

import pytest
from tests.support.clusters import running_ensemble, servers_of
from tests.support.ensembles import OURS
from tests.support.registry import call, fresh, hold_write, member, run, stop

from quorate.common.environment import MILLISECOND
from quorate.registry.catalog.records import CRITICAL, NEVER, PASSING, TTL, Check, Instance
from quorate.registry.health import monitor
from quorate.registry.health.links import CheckMessage, ReplyCallback
from quorate.registry.registry import Registry
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment

CHECK = Check("c", status=PASSING, kind=TTL, ttl_ms=600_000)
WEB = Instance("web", "w1", "n1", checks=(CHECK,))
MANY = WEB._replace(checks=tuple(CHECK._replace(id=f"c{number}") for number in range(8)))
LONG = 2 * CHECK.ttl_ms * MILLISECOND


@pytest.fixture(scope="module")
def ensemble(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with running_ensemble(OURS, tmp_path_factory.mktemp(OURS)) as address:
        yield address


def run_without_heartbeats(ensemble: str, instance: Instance, main: Callable[..., Coroutine[Any, Any, None]]) -> None:
    """Run ``main`` with three members that would vote to expire the instance.

    No member starts a poll before ``HealthMonitor.age`` is called.
    """

    async def three(one: Registry, two: Registry) -> None:
        servers = servers_of(ensemble)
        third = member(AsyncioEnvironment(asyncio.get_running_loop()), servers, "m3")
        try:
            assert await call(one.register, instance) == ""
            for registry in (one, two, third):
                while len(registry.members.alive) < 3 or not registry.catalog.instances("web"):
                    await fresh(registry)
                registry.health.unheard(LONG)
            await main(one, two, third)
        finally:
            await stop(third)

    run(ensemble, three)


def web(registry: Registry) -> Instance:
    return registry.catalog.instances("web")[0]


async def wait_until_critical(registry: Registry) -> None:
    while web(registry).health != CRITICAL:
        await fresh(registry)


def test_member_does_not_vote_for_other_members(ensemble: str, caplog: pytest.LogCaptureFixture) -> None:
    async def main(one: Registry, *others: Registry) -> None:
        for other in others:
            one.members.found(other.member, one.members.alive["m1"])
        while "of member m2 leads to another member" not in caplog.text:
            assert not await call(one.health.witnesses.broadcast, CheckMessage(WEB.key, "c", PASSING))
        expiry = CheckMessage(WEB.key, "c", f"{web(one).created}/0")
        assert not await call(one.health.witnesses.poll, expiry, 0)
        # A member that has the right addresses wins the same poll.
        while not await call(others[0].health.witnesses.poll, expiry, 0):
            await fresh(others[0])

    run_without_heartbeats(ensemble, WEB, main)
    assert "set `http`" in caplog.text


def test_checks_of_one_record_expire_in_one_write(ensemble: str) -> None:
    async def main(one: Registry, *_: Registry) -> None:
        one.health.age(LONG)
        await wait_until_critical(one)
        assert ({check.status for check in web(one).checks}, web(one).version) == ({CRITICAL}, 1)

    run_without_heartbeats(ensemble, MANY, main)


def test_polls_are_bounded_and_rejected_polls_do_not_starve_others(
    ensemble: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main(one: Registry, *others: Registry) -> None:
        poll, in_flight = one.health.witnesses.poll, [0]

        def counted(expiry: CheckMessage, ttl: int, decided: ReplyCallback) -> None:
            def ended(agreed: bool) -> None:
                in_flight.append(in_flight[-1] - 1)
                decided(agreed)

            in_flight.append(in_flight[-1] + 1)
            poll(expiry, ttl, ended)

        monkeypatch.setattr(one.health.witnesses, "poll", counted)
        for other in others:
            for check in MANY.checks[:4] + MANY.checks[5:]:
                other.health.hear(CheckMessage(WEB.key, check.id, PASSING))
        one.health.age(LONG)
        await wait_until_critical(one)
        assert [check.id for check in web(one).checks if check.status == CRITICAL] == ["c4"]
        assert max(in_flight) == 2

    monkeypatch.setattr(monitor, "_IN_FLIGHT_MAX", 2)
    monkeypatch.setattr(monitor, "_RETRY_DELAY", 1)
    run_without_heartbeats(ensemble, MANY, main)


def test_unrelated_writes_invalidate_neither_a_vote_nor_its_promise(
    ensemble: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main(one: Registry, *_: Registry) -> None:
        poll, vouched = one.health.witnesses.poll, []

        def overtaken(expiry: CheckMessage, ttl: int, decided: ReplyCallback) -> None:
            def voted(agreed: bool) -> None:
                def written(_: str) -> None:
                    vouched.append(one.health.vouch(CheckMessage(WEB.key, "c", PASSING)))
                    decided(agreed)

                one.change(WEB.key, lambda before: before and before._replace(port=before.port + 1), written)

            poll(expiry, ttl, voted)

        monkeypatch.setattr(one.health.witnesses, "poll", overtaken)
        one.health.age(LONG)
        await wait_until_critical(one)
        assert set(vouched) == {False}

    run_without_heartbeats(ensemble, WEB, main)


def test_skipped_versions_renew_only_the_changed_checks(ensemble: str) -> None:
    async def main(one: Registry, two: Registry, _: Registry) -> None:
        before, listeners = web(two), two.catalog.listeners
        two.catalog.listeners = []
        # c0 is removed and added again. c1 is changed and changed back.
        changed = (MANY.checks[1]._replace(notes="other"), *MANY.checks[2:])
        assert await call(one.change, WEB.key, lambda _: MANY._replace(checks=changed)) == ""
        assert await call(one.change, WEB.key, lambda _: MANY) == ""
        await fresh(two)
        two.catalog.listeners = listeners
        for listener in listeners:
            listener(WEB.key, before, web(two))
        expiries = [CheckMessage(WEB.key, check.id, f"{before.created}/{check.stamp}") for check in web(two).checks]
        assert [expiry.check for expiry in expiries if not two.health._vote(expiry)] == ["c0", "c1"]

        version = web(one).version
        assert await call(one.change, WEB.key, lambda _: MANY) == ""
        assert web(one).version == version

    run_without_heartbeats(ensemble, MANY, main)


@pytest.mark.parametrize("remove_after_ms", [NEVER, 0], ids=["check", "lease"])
def test_in_flight_expiry_does_not_affect_a_recreated_record(ensemble: str, remove_after_ms: int) -> None:
    instance = WEB._replace(checks=(CHECK._replace(remove_after_ms=remove_after_ms),))

    async def main(one: Registry, two: Registry, _: Registry) -> None:
        old, held = web(one), hold_write(one)
        one.health.age(LONG)
        release = await held
        assert await call(two.deregister, WEB.key) == ""
        assert await call(two.register, instance) == ""
        new = web(two)
        assert new.version == old.version
        release()
        while one.health._pending_decisions:
            await fresh(one)
        assert one.catalog.instances("web") == (new,)

    run_without_heartbeats(ensemble, instance, main)
