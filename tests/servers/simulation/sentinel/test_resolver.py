"""Simulated sentinels that monitor a master by host name while DNS lookups are slow or fail."""

import pytest
from tests.servers.simulation.sentinel.scenario import FIRST, Scenario

from lab.simulation.sentinel.world import address_of, name_of
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.sentinel.monitor.instances import S_DOWN

pytestmark = pytest.mark.slow

TIMEOUT = 10 * SECOND
"""The duration of a slow lookup. down-after-milliseconds is 500."""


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
    scenario.run_for(100 * MILLISECOND)


def suspicions(scenario: Scenario) -> list[str]:
    return [text for _, _, text in scenario.events if text.startswith("+sdown master")]


@pytest.mark.parametrize("failing", [False, True])
def test_slow_lookup_does_not_delay_reconnection(scenario: Scenario, failing: bool) -> None:
    scenario.world.dns.behave(TIMEOUT, failing)
    for _ in range(8):
        drop_links(scenario)
        scenario.run_for(50 * MILLISECOND)
        assert not any(scenario.master(sid).link.disconnected for sid in scenario.world.sentinels)
        scenario.run_for(3 * SECOND)
    assert suspicions(scenario) == []


def test_dead_master_is_replaced_while_lookups_hang(scenario: Scenario) -> None:
    scenario.world.dns.behave(TIMEOUT, True)
    scenario.kill(FIRST)
    scenario.until(lambda: scenario.world.leader() != FIRST, TIMEOUT // 4)


@pytest.mark.parametrize("failing", [False, True])
def test_first_lookup_does_not_count_as_down_time(scenario: Scenario, failing: bool) -> None:
    scenario.world.dns.behave(TIMEOUT, failing)
    restart_sentinels(scenario)
    assert scenario.master(1).address.ip == name_of(FIRST)
    scenario.run_for(3 * TIMEOUT)
    scenario.world.dns.behave(MILLISECOND, False)
    scenario.until(lambda: not scenario.world.disagreement())
    scenario.run_for(SECOND)
    assert suspicions(scenario) == []


def test_master_with_nonexistent_name_is_down(scenario: Scenario) -> None:
    scenario.world.dns.records[name_of(FIRST)] = []
    restart_sentinels(scenario)
    scenario.until(lambda: scenario.master(1).flags & S_DOWN, SECOND)


def test_replicas_confirm_failure_of_an_unresolved_master(scenario: Scenario) -> None:
    scenario.world.dns.behave(SECOND, True)
    restart_sentinels(scenario)
    scenario.kill(FIRST)
    scenario.until(lambda: scenario.master(1).flags & S_DOWN)


def test_new_address_is_used_when_lookups_recover(scenario: Scenario) -> None:
    """The old address keeps accepting connections, as if another server had taken it over."""
    scenario.world.invariants.stepped = lambda sid, monitor: None  # type: ignore[method-assign]
    scenario.world.dns.behave(SECOND, True)
    drop_links(scenario)
    scenario.run_for(5 * SECOND)
    scenario.world.dns.records[name_of(FIRST)] = [address_of(FIRST + 1)]
    scenario.world.dns.behave(MILLISECOND, False)
    scenario.until(lambda: any(scenario.master(sid).address.ip == address_of(FIRST + 1) for sid in (1, 2, 3)))


def test_working_address_is_kept_if_the_name_has_several(scenario: Scenario) -> None:
    scenario.world.dns.records[name_of(FIRST)].append(address_of(FIRST + 1))
    scenario.world.dns.records[name_of(FIRST)].reverse()
    scenario.master(1).link.drop_subscription()
    scenario.run_for(SECOND)
    assert scenario.master(1).address.ip == address_of(FIRST)


def test_server_known_by_address_and_by_name_is_one_replica(scenario: Scenario) -> None:
    """If that server were promoted, a duplicate entry would make it a replica of itself."""
    scenario.world.dns.behave(SECOND, True)
    scenario.kill(1)
    scenario.world.start(1)
    scenario.run_for(SECOND)
    scenario.execute(3, "SENTINEL", "FAILOVER", "mymaster")
    scenario.until(lambda: len(scenario.master(1).replicas) == 3)
    scenario.world.dns.behave(MILLISECOND, False)
    scenario.run_for(3 * SECOND)
    addresses = [replica.address.ip for replica in scenario.master(1).replicas.values()]
    assert (len(addresses), addresses.count(address_of(FIRST))) == (2, 1)
