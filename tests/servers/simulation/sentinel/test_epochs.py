"""An epoch above the bound is rejected, logged and never saved. Failovers still work after an epoch at the bound."""

import pytest
from tests.servers.simulation.sentinel.scenario import FIRST, Scenario

from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.sentinel.monitor.election import EPOCH_LEAP
from quorate.servers.sentinel.monitor.epochs import highest_epoch
from quorate.servers.sentinel.timings import FORCED_VOTE_TIMEOUT

pytestmark = pytest.mark.slow

ALL = (1, 2, 3)
FIELDS = ("vote", "current", "config")


def bound(scenario: Scenario) -> int:
    return highest_epoch(scenario.monitor(1).env.wall_ms())


def claim(scenario: Scenario, field: str, epoch: int) -> None:
    """Send ``epoch`` to sentinel 1 on behalf of sentinel 2."""
    monitor, sender = scenario.monitor(1), scenario.monitor(2).config.my_id
    if field == "vote":
        monitor.is_master_down(f"10.0.0.{FIRST}", 6379, epoch, sender, lambda *_reply: None)
    else:
        current, config = (epoch, 0) if field == "current" else (0, epoch)
        monitor.hello(f"10.0.0.2,26379,{sender},{current},mymaster,10.0.0.{FIRST},6379,{config}".encode())


def saved(scenario: Scenario, sid: int) -> set[int]:
    lines = scenario.world.disks[sid].disks[0].read("sentinel.conf").splitlines()
    return {int(line.split()[-1]) for line in lines if b"-epoch " in line}


@pytest.mark.parametrize("field", FIELDS)
@pytest.mark.parametrize("excess", [1, 1 << 61])
def test_epoch_above_the_bound_is_rejected(field: str, excess: int, caplog: pytest.LogCaptureFixture) -> None:
    scenario = Scenario(writers=0)
    epoch = bound(scenario) + excess
    claim(scenario, field, epoch)
    claim(scenario, field, epoch)
    scenario.run_for(3 * SECOND)
    assert [saved(scenario, sid) for sid in ALL] == [{0}] * 3
    assert caplog.text.count(f"invalid epoch {epoch} ") == 1
    scenario.kill(FIRST)
    scenario.until_switched(FIRST)


def test_rejected_candidate_gets_a_reply_without_a_vote() -> None:
    scenario = Scenario(writers=0)
    request = ("SENTINEL", "is-master-down-by-addr", f"10.0.0.{FIRST}", 6379, 2 * bound(scenario), "a" * 40)
    assert scenario.execute(1, *request) == [0, b"*", 0]


@pytest.mark.parametrize("field", FIELDS)
@pytest.mark.parametrize("behind_ms", [0, 10_000])
def test_failover_works_after_an_epoch_at_the_bound(field: str, behind_ms: int) -> None:
    scenario = Scenario(writers=0)
    scenario.world.machines[3].wall_offset_ms = -behind_ms
    epoch = bound(scenario)
    claim(scenario, field, epoch)
    scenario.run_for(3 * SECOND)
    scenario.kill(FIRST)
    scenario.until_switched(FIRST)
    assert all(scenario.master(sid).config_epoch > epoch for sid in ALL)


def test_forced_failover_without_a_majority_can_leap_from_the_bound() -> None:
    scenario = Scenario(writers=0)
    epoch = bound(scenario)
    claim(scenario, "current", epoch)
    scenario.kill(2)
    scenario.kill(3)
    scenario.monitor(1).failover(scenario.master(1))
    scenario.until(lambda: scenario.world.leader() != FIRST)
    assert epoch + EPOCH_LEAP[0] <= scenario.master(1).config_epoch <= bound(scenario)
    scenario.world.start(2)
    scenario.world.start(3)
    scenario.until(lambda: not scenario.world.disagreement())


@pytest.mark.parametrize("wall_ms", [0, 1_800_000_000_000])
def test_bound_grows_faster_than_the_longest_leap(wall_ms: int) -> None:
    assert highest_epoch(wall_ms + FORCED_VOTE_TIMEOUT // MILLISECOND) > highest_epoch(wall_ms) + 1 + EPOCH_LEAP[1]


def test_reply_above_the_bound_does_not_block_the_election(caplog: pytest.LogCaptureFixture) -> None:
    scenario = Scenario(writers=0)
    # Sentinel 3 is faulty: it always replies that it is leading a failover.
    broken = scenario.master(3)
    broken.failover_state, broken.requesting_votes, broken.failover_epoch = "select_slave", True, 2 * bound(scenario)
    scenario.kill(FIRST)
    scenario.until(lambda: scenario.world.leader() != FIRST, 10 * SECOND)
    assert "in the reply of '10.0.0.3:26379'" in caplog.text


def test_saved_epoch_above_the_bound_is_logged_at_startup(caplog: pytest.LogCaptureFixture) -> None:
    scenario = Scenario(writers=0)
    epoch = 2 * bound(scenario)
    scenario.monitor(1).epochs.adopt(epoch, scenario.master(1))
    scenario.run_for(3 * SECOND)
    scenario.kill(1)
    scenario.world.start(1)
    scenario.run_for(3 * SECOND)
    assert f"invalid epoch {epoch} in the saved state" in caplog.text
    assert saved(scenario, 2) == {0}
