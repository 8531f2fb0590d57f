"""Quorate in one quorum with redis-sentinel and valkey-sentinel: discovery, election, failover and convergence.

The other sentinels use only the original protocol. QUORATE_TEST_SENTINEL=redis replaces Quorate with redis-sentinel, to
validate the tests themselves.
"""

import os
from collections.abc import Sequence
from pathlib import Path

import pytest
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.redis import MASTER_NAME, OURS, REDIS, REDIS_8, VALKEY, Fleet, why_no

KIND = os.environ.get("QUORATE_TEST_SENTINEL", OURS)
ONE_OF_OURS = (KIND, REDIS, REDIS)
TWO_OF_OURS = (KIND, KIND, REDIS)
ONE_OF_EACH = (KIND, REDIS, VALKEY)


@pytest.fixture(autouse=True)
def _programs() -> None:
    if reason := why_no(REDIS) or why_no(REDIS_8) or why_no(VALKEY):
        pytest.skip(reason)


def shorten_periods(fleet: Fleet) -> None:
    """Shorten the INFO and hello periods, so that a returning master is demoted after two seconds instead of ten."""
    for sentinel in fleet.sentinels:
        assert sentinel.execute("SENTINEL", "DEBUG", "INFO-PERIOD", 1000, "PUBLISH-PERIOD", 500) == "OK"


def wait_for_agreement(fleet: Fleet) -> None:
    """Wait until all sentinels report the same healthy master in the same epoch."""

    def condition() -> bool:
        seen = {
            (found["ip"], found["port"], found["config-epoch"], found["flags"])
            for found in (sentinel.master() for sentinel in fleet.sentinels)
        }
        return len(seen) == 1 and next(iter(seen))[3] == "master"

    wait_until(condition, TIMEOUT_S, "all sentinels have one master in one epoch")


@pytest.mark.parametrize(
    ("kinds", "leader"),
    [
        pytest.param(ONE_OF_OURS, 0, id="1+2-ours-leads"),
        pytest.param(ONE_OF_OURS, 1, id="1+2-theirs-leads", marks=pytest.mark.soak),
        pytest.param(TWO_OF_OURS, 0, id="2+1-ours-leads", marks=pytest.mark.soak),
        pytest.param(TWO_OF_OURS, 2, id="2+1-theirs-leads"),
        pytest.param(ONE_OF_EACH, 0, id="each-ours-leads", marks=pytest.mark.soak),
        pytest.param(ONE_OF_EACH, 2, id="valkey-leads", marks=pytest.mark.soak),
    ],
)
def test_chosen_sentinel_leads_the_failover(kinds: Sequence[str], leader: int, tmp_path: Path) -> None:
    """Only the chosen sentinel can reach ODOWN, so it is the only candidate. The others must vote for it and follow."""
    # With a lower value, redis-sentinel fails over the healthy new master, because it connects only once a second.
    with Fleet(tmp_path, kinds, down_after_ms=2000) as fleet:
        shorten_periods(fleet)
        old = fleet.ready()
        for index, sentinel in enumerate(fleet.sentinels):
            assert sentinel.execute("SENTINEL", "SET", MASTER_NAME, "quorum", 1 if index == leader else 4) == "OK"
        chosen = fleet.sentinels[leader]
        with chosen.events() as events:
            old.kill()
            new = fleet.switched(old)
            won = events.wait_for("+elected-leader", f"master {MASTER_NAME}")
            run_id = chosen.execute("SENTINEL", "MYID")
            # The leader is the last to switch.
            events.wait_for("+switch-master", f"{MASTER_NAME} {old.host} {old.port} {new.host} {new.port}")
            assert events.find("+vote-for-leader", run_id), f"{won}: {events.seen}"
            assert not events.find("+tilt")
        (third,) = [server for server in fleet.servers if server not in (old, new)]
        wait_until(lambda: third.follows(new.address), TIMEOUT_S, "the third server follows the new master")
        old.start()
        wait_until(lambda: old.follows(new.address), TIMEOUT_S, "the old master follows the new one")
        fleet.ready()
        wait_for_agreement(fleet)


@pytest.mark.parametrize(
    "kinds",
    [pytest.param(ONE_OF_OURS, marks=pytest.mark.soak), pytest.param(TWO_OF_OURS, marks=pytest.mark.soak), ONE_OF_EACH],
    ids=["1+2", "2+1", "each"],
)
def test_every_sentinel_can_lead(kinds: Sequence[str], tmp_path: Path) -> None:
    """All sentinels detect a crash at once and converge on one master and epoch. Then each leads a manual failover."""
    with Fleet(tmp_path, kinds, down_after_ms=2000) as fleet:
        shorten_periods(fleet)
        old = fleet.ready()
        before = int(fleet.sentinels[0].master()["config-epoch"])
        old.kill()
        new = fleet.switched(old)
        wait_for_agreement(fleet)
        assert int(fleet.sentinels[0].master()["config-epoch"]) > before
        old.start()
        wait_until(lambda: old.follows(new.address), TIMEOUT_S, "the old master follows the new one")
        for sentinel in fleet.sentinels:
            master = fleet.ready()
            assert sentinel.execute("SENTINEL", "FAILOVER", MASTER_NAME) == "OK"
            new = fleet.switched(master)
            wait_until(
                lambda one=master, to=new: one.follows(to.address),  # type: ignore[misc]
                TIMEOUT_S,
                "the demoted master follows the new one",
            )
            wait_for_agreement(fleet)


def test_valkey_servers(tmp_path: Path) -> None:
    """Quorate monitors Valkey like Redis: a planned switchover without a full sync, and then a crash."""
    with Fleet(tmp_path, [KIND] * 3, servers=VALKEY, down_after_ms=1000) as fleet:
        old = fleet.ready()
        full_copies = [server.info("stats")["sync_full"] for server in fleet.servers]
        assert fleet.sentinels[0].execute("SENTINEL", "FAILOVER", MASTER_NAME) == "OK"
        new = fleet.switched(old)
        fleet.ready()
        if KIND == OURS:
            assert [server.info("stats")["sync_full"] for server in fleet.servers] == full_copies
        new.kill()
        assert fleet.switched(new).info()["connected_slaves"] <= 1
        wait_for_agreement(fleet)


def test_newest_sentinels_with_ids_that_are_not_lower_case_hex(tmp_path: Path) -> None:
    """The quorum is all three, so the failover needs the vote of each."""
    ids = {kind: kind.upper().ljust(40, "_") for kind in (OURS, REDIS_8, VALKEY)}
    with Fleet(
        tmp_path,
        list(ids),
        servers=REDIS_8,
        quorum=3,
        down_after_ms=2000,
        failover_timeout_ms=4000,
        lines=lambda kind: [f"sentinel myid {ids[kind]}"],
    ) as fleet:
        shorten_periods(fleet)
        old = fleet.ready()
        assert {one["runid"] for one in fleet.sentinels[0].sentinels()} == {ids[REDIS_8], ids[VALKEY]}
        old.kill()
        fleet.switched(old)
