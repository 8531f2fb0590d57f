"""Sentinels that know their master by name, in the simulator, while name look-ups are slow or fail."""

import pytest
from tests.simulation.sentinel.scenario import FIRST, Scenario

from quorate.sentinel.monitor.instances import S_DOWN
from quorate.simulation.engine.scheduler import MILLISECOND, SECOND
from quorate.simulation.sentinel.world import address_of, name_of

TIMEOUT = 10 * SECOND
"""Of a look-up; down-after-milliseconds is 500."""


@pytest.fixture
def scenario() -> Scenario:
    return Scenario(hostnames=True)


def drop_links(scenario: Scenario) -> None:
    for sid in scenario.world.sentinels:
        scenario.master(sid).link.drop()


def restart_sentinels(scenario: Scenario) -> None:
    for sid in scenario.world.sentinels:
        scenario.kill(sid)
        scenario.world.start(sid)
    scenario.run_until(100 * MILLISECOND)


def suspicions(scenario: Scenario) -> list[str]:
    return [text for _, _, text in scenario.events if text.startswith("+sdown master")]


@pytest.mark.parametrize("failing", [False, True])
def test_a_slow_look_up_does_not_delay_a_reconnection(scenario: Scenario, failing: bool) -> None:
    scenario.world.dns.behave(TIMEOUT, failing)
    for _ in range(8):
        drop_links(scenario)
        scenario.run_until(50 * MILLISECOND)
        assert not any(scenario.master(sid).link.disconnected for sid in scenario.world.sentinels)
        scenario.run_until(3 * SECOND)
    assert suspicions(scenario) == []


def test_a_dead_master_is_replaced_while_look_ups_hang(scenario: Scenario) -> None:
    scenario.world.dns.behave(TIMEOUT, True)
    scenario.kill(FIRST)
    scenario.until(lambda: scenario.world.leader() != FIRST, TIMEOUT // 4)


@pytest.mark.parametrize("failing", [False, True])
def test_the_wait_for_the_first_address_is_not_down_time(scenario: Scenario, failing: bool) -> None:
    scenario.world.dns.behave(TIMEOUT, failing)
    restart_sentinels(scenario)
    assert scenario.master(1).address.ip == name_of(FIRST)
    scenario.run_until(3 * TIMEOUT)
    scenario.world.dns.behave(MILLISECOND, False)
    scenario.until(lambda: not scenario.world.disagreement())
    scenario.run_until(SECOND)
    assert suspicions(scenario) == []


def test_a_master_whose_name_does_not_exist_is_down(scenario: Scenario) -> None:
    scenario.world.dns.records[name_of(FIRST)] = []
    restart_sentinels(scenario)
    scenario.until(lambda: scenario.master(1).flags & S_DOWN, SECOND)


def test_replicas_vouch_for_the_death_of_a_master_that_was_never_resolved(scenario: Scenario) -> None:
    scenario.world.dns.behave(SECOND, True)
    restart_sentinels(scenario)
    scenario.kill(FIRST)
    scenario.until(lambda: scenario.master(1).flags & S_DOWN)


def test_a_new_address_is_followed_when_look_ups_work_again(scenario: Scenario) -> None:
    """The old address accepts connections all the time, as if another server had taken it."""
    scenario.world.invariants.stepped = lambda sid, monitor: None  # type: ignore[method-assign]
    scenario.world.dns.behave(SECOND, True)
    drop_links(scenario)
    scenario.run_until(5 * SECOND)
    scenario.world.dns.records[name_of(FIRST)] = [address_of(FIRST + 1)]
    scenario.world.dns.behave(MILLISECOND, False)
    scenario.until(lambda: any(scenario.master(sid).address.ip == address_of(FIRST + 1) for sid in (1, 2, 3)))


def test_a_working_address_is_kept_if_the_name_has_several(scenario: Scenario) -> None:
    scenario.world.dns.records[name_of(FIRST)].append(address_of(FIRST + 1))
    scenario.world.dns.records[name_of(FIRST)].reverse()
    scenario.master(1).link.drop_subscription()
    scenario.run_until(SECOND)
    assert scenario.master(1).address.ip == address_of(FIRST)


def test_a_server_that_was_found_by_address_before_its_name_resolved_is_one_replica(scenario: Scenario) -> None:
    """After a promotion of that server, a second record would order it to replicate from itself."""
    scenario.world.dns.behave(SECOND, True)
    scenario.kill(1)
    scenario.world.start(1)
    scenario.run_until(SECOND)
    scenario.ask(3, "SENTINEL", "FAILOVER", "mymaster")
    scenario.until(lambda: len(scenario.master(1).replicas) == 3)
    scenario.world.dns.behave(MILLISECOND, False)
    scenario.run_until(3 * SECOND)
    addresses = [replica.address.ip for replica in scenario.master(1).replicas.values()]
    assert (len(addresses), addresses.count(address_of(FIRST))) == (2, 1)
