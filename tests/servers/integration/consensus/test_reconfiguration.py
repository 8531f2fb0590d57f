"""Adding Paxos members: across leader changes, under load, and after a failed attempt."""

import asyncio
from collections.abc import Coroutine
from pathlib import Path

import pytest
from tests.servers.integration.consensus.hosts import Hosts

from quorate.common.time_units import MILLISECOND
from quorate.errors import QuorateError, UsageError
from quorate.servers.consensus.paxos.members import PaxosMember
from quorate.servers.consensus.paxos.peer import PaxosOutput
from quorate.servers.consensus.paxos.reconfiguration import Reconfiguration


def run(work: Coroutine[None, None, None]) -> None:
    asyncio.run(work)


async def hand_over(hosts: Hosts, sid: int) -> None:
    leader = await hosts.leader()
    results: list[QuorateError | None] = []
    leader.hand_over(sid, results.append)
    await hosts.until(lambda: bool(results) and hosts.leading() == sid)
    assert results == [None]


@pytest.mark.patches
def test_member_is_added_by_leader_missing_from_its_configuration(tmp_path: Path) -> None:
    """The new member's configuration lists only the initial members, and the leader joined later."""

    async def work() -> None:
        hosts = Hosts(tmp_path, 3)
        try:
            for sid in (1, 2, 3):
                hosts.start(sid)
            await hosts.keep_leader()
            hosts.start(4)
            assert await hosts.change(4, True) is None
            await hand_over(hosts, 4)
            hosts.start(5)
            assert await hosts.change(5, True) is None
            assert hosts.leading() == 4
            await hosts.propose("all five")
            await hosts.until(lambda: all(hosts.service(sid).values == ["all five"] for sid in hosts.hosts))
        finally:
            hosts.close()

    run(work())


def test_member_is_added_under_continuous_writes(tmp_path: Path) -> None:
    """Dozens of entries are in flight to the new member at all times."""

    async def work() -> None:
        hosts = Hosts(tmp_path, 3)
        try:
            for sid in (1, 2, 3):
                hosts.start(sid)
            group = (await hosts.leader()).group
            writing = True

            drain, peer = group.drain, group.peer

            def busy_drain() -> PaxosOutput:
                log = peer.acceptor.log
                if writing and group.leading and log.last - log.decided < 5000:
                    for _ in range(50):
                        peer.propose(b"x")
                return drain()

            group.drain = busy_drain  # type: ignore[method-assign]  # proposes on every drain
            hosts.start(4)
            error = await hosts.change(4, True)
            writing = False
            assert error is None
        finally:
            hosts.close()

    run(work())


async def add(hosts: Hosts, member: PaxosMember, timeout_ms: int) -> QuorateError | None:
    results: list[QuorateError | None] = []
    (await hosts.leader()).add_member(member, timeout_ms * MILLISECOND, results.append)
    await hosts.until(lambda: bool(results))
    return results[0]


@pytest.mark.patches
def test_failed_change_is_reported_and_can_be_retried(tmp_path: Path) -> None:
    async def work() -> None:
        hosts = Hosts(tmp_path, 3)
        try:
            for sid in (1, 2, 3):
                hosts.start(sid)
            await hosts.propose("a")
            await hosts.keep_leader()
            error = await add(hosts, hosts.member(4), 300)
            assert str(error) == (
                "member 4 did not catch up in 0.3 s: there is no connection with it; check that it is running, with "
                "the same cluster name and "
                f"the addresses peer 127.0.0.1:{hosts.ports[4]}"
            )
            sids = (await hosts.leader()).group.peer.acceptor.log.sids
            assert sids == (1, 2, 3), "the membership is unchanged"
            hosts.start(4)
            assert await hosts.change(4, True) is None
            assert await hosts.change(4, True) is None, "adding is idempotent"
            elsewhere = PaxosMember(4, {"peer": "127.0.0.1:1"})
            error = await add(hosts, elsewhere, 300)
            assert isinstance(error, UsageError)
            assert str(error) == f"member 4 already exists, with the addresses peer 127.0.0.1:{hosts.ports[4]}"
            gone = next(sid for sid in (1, 2, 3) if sid != hosts.leading())
            assert await hosts.change(gone, False) is None
            assert await hosts.change(gone, False) is None, "removing is idempotent"
        finally:
            hosts.close()

    run(work())


@pytest.mark.patches
def test_duplicate_change_waits_and_conflicting_change_fails(tmp_path: Path) -> None:
    """A client that timed out repeats its request, while other clients request different changes."""

    async def work() -> None:
        hosts = Hosts(tmp_path, 3)
        try:
            for sid in (1, 2, 3):
                hosts.start(sid)
            leader = await hosts.keep_leader()
            results: dict[str, QuorateError | None] = {}

            def request(name: str, member: PaxosMember) -> None:
                leader.add_member(member, 10_000 * MILLISECOND, lambda error: results.update({name: error}))

            request("first", hosts.member(4))
            request("again", hosts.member(4))
            request("elsewhere", PaxosMember(4, {"peer": "127.0.0.1:1"}))
            request("another", hosts.member(5))
            assert {name: str(error) for name, error in results.items()} == {
                "elsewhere": "another membership change is in progress",
                "another": "another membership change is in progress",
            }
            hosts.start(4)
            await hosts.until(lambda: len(results) == 4)
            assert results["first"] is results["again"] is None
        finally:
            hosts.close()

    run(work())


class Rounds:
    """Tracks the catch-up of a new member in a group whose election timeout is 100."""

    def __init__(self) -> None:
        self.joining = Reconfiguration(PaxosMember(4, {}), True, 0, 10_000, lambda error: None)

    def __call__(self, now: int, progress: int, last: int) -> bool:
        return self.joining.caught_up(now, progress, last, 100)


def test_short_round_completes_catch_up() -> None:
    caught_up = Rounds()
    assert not caught_up(0, 0, 1000), "the member has no entries yet"
    assert not caught_up(10, 500, 1100), "the first round begins"
    assert not caught_up(50, 1099, 2000)
    assert caught_up(109, 1100, 2100)


def test_long_round_starts_another_round() -> None:
    caught_up = Rounds()
    assert not caught_up(10, 500, 1100)
    assert not caught_up(110, 1100, 2000), "the second begins"
    assert not caught_up(150, 1999, 3000)
    assert not caught_up(250, 2500, 3500), "the third begins"
    assert not caught_up(260, 3499, 4000)
    assert caught_up(260, 3500, 4000)


def test_small_lag_completes_catch_up_regardless_of_time() -> None:
    caught_up = Rounds()
    assert not caught_up(0, 500, 1000)
    assert not caught_up(500, 991, 1000)
    assert caught_up(1000, 992, 1000)
