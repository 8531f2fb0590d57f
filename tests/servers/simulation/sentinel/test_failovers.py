"""Failovers on a fault-free virtual network: Redis's event order, one failover per failure, and no avoidable loss."""

import pytest
from tests.servers.simulation.sentinel.scenario import FIRST, Scenario

from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.sentinel.monitor.instances import FORCE_FAILOVER, RECONF_SLAVES
from quorate.servers.sentinel.protocol.resp import CommandError

pytestmark = pytest.mark.slow

LEADER = [
    "+new-epoch",
    "+try-failover",
    "+vote-for-leader",
    "+elected-leader",
    "+failover-state-select-slave",
    "+selected-slave",
    "+failover-state-send-slaveof-noone",
    "+failover-state-wait-promotion",
    "+promoted-slave",
    "+failover-state-reconf-slaves",
    "+slave-reconf-sent",
    "+slave-reconf-inprog",
    "+slave-reconf-done",
    "+failover-end",
    "+switch-master",
    "+slave",
    "+slave",
]
"""The leader's events, in the order of redis-sentinel 7.0.15."""
OBSERVER = ["+new-epoch", "+vote-for-leader", "+config-update-from", "+switch-master", "+slave", "+slave"]


def leader(scenario: Scenario) -> int:
    return next(sid for _, sid, text in scenario.events if text.startswith("+elected-leader"))


def test_leader_and_observer_events_after_a_crash() -> None:
    scenario = Scenario()
    died = scenario.now
    scenario.kill(FIRST)
    scenario.until_switched(FIRST)
    assert scenario.now - died < 800 * MILLISECOND  # down-after-milliseconds is 500.
    scenario.run_for(10 * SECOND)
    first = leader(scenario)
    assert scenario.event_names(first, died) == LEADER
    for other in {1, 2, 3} - {first}:
        assert scenario.event_names(other, died) == OBSERVER
    assert {scenario.master(sid).config_epoch for sid in (1, 2, 3)} == {1}


def test_event_texts_name_the_instance_and_its_master() -> None:
    scenario = Scenario()
    scenario.kill(FIRST)
    scenario.until_switched(FIRST)
    texts = {text for _, _, text in scenario.events}
    new = scenario.world.leader()
    other = ({FIRST + 1, FIRST + 2} - {new}).pop()
    assert f"+sdown master mymaster 10.0.0.{FIRST} 6379" in texts
    assert f"+odown master mymaster 10.0.0.{FIRST} 6379 #quorum 2/2" in texts
    assert f"+switch-master mymaster 10.0.0.{FIRST} 6379 10.0.0.{new} 6379" in texts
    assert f"+slave slave 10.0.0.{other}:6379 10.0.0.{other} 6379 @ mymaster 10.0.0.{new} 6379" in texts


def test_returning_master_is_demoted_quickly() -> None:
    scenario = Scenario()
    scenario.kill(FIRST)
    scenario.until_switched(FIRST)
    scenario.world.start(FIRST)
    # redis-sentinel takes 10 s.
    scenario.until(lambda: not scenario.world.disagreement(), 5 * SECOND)


def test_immediate_failure_of_the_new_master_is_handled() -> None:
    scenario = Scenario(replicas=3)
    scenario.kill(FIRST)
    scenario.until(lambda: scenario.world.leader() != FIRST)
    second = scenario.world.leader()
    scenario.run_for(20 * MILLISECOND)
    scenario.kill(second)
    scenario.until(lambda: scenario.world.leader() not in (FIRST, second), 3 * SECOND)


def test_planned_failover_loses_no_write_and_has_the_same_events() -> None:
    scenario = Scenario(writers=3)
    requested_at = scenario.now
    scenario.monitor(1).failover(scenario.master(1))
    with pytest.raises(CommandError, match=r"^INPROG Failover already in progress$"):
        scenario.monitor(1).failover(scenario.master(1))
    assert scenario.master(1).flags & FORCE_FAILOVER
    scenario.until(lambda: scenario.world.leader() != FIRST and not scenario.world.disagreement(), 2 * SECOND)
    assert scenario.event_names(1, requested_at) == LEADER
    scenario.run_for(SECOND)
    kept = scenario.world.redis_disks[scenario.world.leader()].data
    written = [key for writer in scenario.world.writers for key in writer.acknowledged]
    assert len(written) > 100
    assert [key for key in written if key not in kept] == []


def test_no_failover_without_a_good_replica() -> None:
    scenario = Scenario(replicas=1)
    scenario.kill(FIRST + 1)
    scenario.run_for(SECOND)
    with pytest.raises(CommandError, match=r"^NOGOODSLAVE No suitable replica to promote$"):
        scenario.monitor(1).failover(scenario.master(1))


def test_failover_is_repeated_as_soon_as_a_replica_returns() -> None:
    scenario = Scenario(replicas=1, think=SECOND, down_after=2 * SECOND, failover_timeout=60 * SECOND)
    scenario.world.machines[FIRST + 1].pause(scenario.now + 50 * SECOND)
    scenario.kill(FIRST)
    scenario.run_for(50 * SECOND)
    assert scenario.world.leader() == FIRST
    scenario.until(lambda: scenario.world.leader() != FIRST, 3 * SECOND)


def test_leader_that_hangs_blocks_the_others_for_twice_the_failover_timeout_at_most() -> None:
    scenario = Scenario(writers=0, down_after=2 * SECOND, failover_timeout=2 * SECOND)
    world = scenario.world

    def hang(sid: int) -> None:
        # The selection waits for the replica that hangs, so the other sentinels learn of this leader.
        world.scheduler.after(150 * MILLISECOND, world.machines[sid].pause, scenario.now + 600 * SECOND)

    world.event_triggers["+odown"] = lambda _sid: world.machines[FIRST + 1].pause(scenario.now + SECOND)
    world.event_triggers["+elected-leader"] = hang
    scenario.kill(FIRST)
    scenario.run_for(4 * SECOND)
    assert world.leader() == FIRST
    scenario.until(lambda: world.leader() != FIRST, 4 * SECOND)


@pytest.mark.parametrize("seed", [*range(2, 4), *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(4, 8))])
def test_one_failure_causes_one_failover(seed: int) -> None:
    scenario = Scenario(seed, sentinels=5, quorum=3, down_after=200 * MILLISECOND) if seed % 2 else Scenario(seed)
    scenario.kill(FIRST)
    scenario.until(lambda: scenario.world.leader() != FIRST, 2 * SECOND)
    scenario.run_for(10 * SECOND)
    assert len(scenario.world.invariants.addresses) == 2


def test_paused_sentinel_enters_tilt_mode() -> None:
    scenario = Scenario()
    scenario.world.machines[1].pause(scenario.now + 3 * SECOND)
    scenario.run_for(4 * SECOND)
    monitor = scenario.monitor(1)
    assert monitor.tilt.active
    assert "+tilt #tilt mode entered" in {text for _, sid, text in scenario.events if sid == 1}
    replies: list[tuple[int, str, int]] = []
    scenario.kill(FIRST)
    scenario.run_for(SECOND)
    monitor.is_master_down(f"10.0.0.{FIRST}", 6379, 0, "*", lambda *reply: replies.append(reply))
    assert replies == [(0, "*", 0)]
    scenario.until(lambda: not monitor.tilt.active, 31 * SECOND)


def test_sentinel_votes_once_per_epoch_after_saving() -> None:
    scenario = Scenario()
    monitor = scenario.monitor(1)
    second, third = scenario.master(1).sentinels
    replies: list[tuple[int, str, int]] = []
    address = f"10.0.0.{FIRST}"
    monitor.is_master_down(address, 6379, 5, second, lambda *reply: replies.append(reply))
    monitor.is_master_down(address, 6379, 5, third, lambda *reply: replies.append(reply))
    assert replies == []
    scenario.until(lambda: len(replies) == 2)
    assert replies == [(0, second, 5), (0, second, 5)]
    monitor.is_master_down(address, 6379, 4, third, lambda *reply: replies.append(reply))
    assert replies[2] == (0, second, 5)


def test_returning_replica_is_pointed_to_the_new_master() -> None:
    scenario = Scenario()
    scenario.kill(FIRST + 1)
    scenario.run_for(SECOND)
    scenario.kill(FIRST)
    scenario.until(lambda: scenario.world.leader() == FIRST + 2)
    scenario.run_for(3 * SECOND)
    scenario.world.start(FIRST + 1)
    # redis-sentinel waits for the failover-timeout.
    scenario.until(lambda: not scenario.world.disagreement(FIRST), 4 * SECOND)
    assert "+fix-slave-config" in {text.split()[0] for _, _, text in scenario.events}


@pytest.mark.parametrize("strict", [False, True])
def test_reset_after_the_promotion_keeps_the_new_master(strict: bool) -> None:
    """The old address with the new config epoch would never be corrected by a hello."""
    scenario = Scenario(strict=strict, think=100 * MILLISECOND)
    world = scenario.world

    def reset(sid: int) -> None:
        world.scheduler.after(0, scenario.monitor(sid).reset, "*", lambda count: None)

    world.event_triggers["+promoted-slave"] = reset
    scenario.kill(FIRST)
    scenario.until(lambda: any(text.startswith("+reset-master") for _, _, text in scenario.events))
    assert world.leader() != FIRST
    scenario.until(lambda: all(scenario.master(sid).address.host != world.address(FIRST)[0] for sid in world.sentinels))


def test_leader_that_reconfigures_replicas_adopts_a_newer_configuration_with_the_former_master() -> None:
    scenario = Scenario(writers=0)
    sentinels = scenario.world.sentinels
    scenario.kill(FIRST)
    scenario.until(lambda: any(scenario.master(sid).failover_state == RECONF_SLAVES for sid in sentinels))
    leader, other, _ = sorted(sentinels, key=lambda sid: scenario.master(sid).failover_state != RECONF_SLAVES)
    master, former = scenario.master(leader), f"10.0.0.{FIRST}"
    assert master.current.ip != former
    sender, epoch = scenario.monitor(other).config.my_id, master.config_epoch + 1
    scenario.monitor(leader).hello(f"10.0.0.{other},26379,{sender},{epoch},mymaster,{former},6379,{epoch}".encode())
    assert (master.config_epoch, master.current.ip) == (epoch, former)


def test_rejected_demotion_is_repeated_with_a_backoff(caplog: pytest.LogCaptureFixture) -> None:
    scenario = Scenario(replicas=1, writers=0, down_after=2 * SECOND)
    scenario.kill(FIRST)
    scenario.until_switched(FIRST)
    scenario.world.start(FIRST)
    scenario.server(FIRST).denied = {b"SLAVEOF"}
    scenario.run_for(30 * SECOND)
    assert 3 <= caplog.text.count("rejected SLAVEOF") <= 30
    scenario.server(FIRST).denied = set()
    scenario.until(lambda: scenario.server(FIRST).master, 11 * SECOND)
