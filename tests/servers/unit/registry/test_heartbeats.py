"""TTLs across changes of the leader, and the work that members take over. The clusters are simulated."""

from collections.abc import Callable, Iterator

import pytest
from tests.support.virtual_consul import MEMBERS
from tests.support.virtual_servers import VirtualServers

from lab.simulation.registry.instances import heartbeat, register
from quorate.common.time_units import SECOND
from quorate.servers.registry.state.records import CRITICAL, PASSING, TTL, Check, Instance

TTL_S = 10
WEB = Instance("web", "web", "host", checks=(Check("ttl", status=PASSING, kind=TTL, ttl_ms=TTL_S * 1000),))


@pytest.fixture
def servers() -> Iterator[VirtualServers]:
    with VirtualServers() as servers:
        write(servers, 1, register, servers.registries[1], WEB)
        yield servers


def write(servers: VirtualServers, sid: int, call: Callable[..., None], *arguments: object) -> None:
    errors: list[str | None] = []
    servers.world.enter(sid, call, *arguments, errors.append)
    servers.until(lambda: bool(errors), "the write ends")
    assert errors == [None]


def health(servers: VirtualServers, sid: int) -> str:
    (instance,) = servers.registries[sid].catalog.instances("web")
    return instance.health


def test_a_heartbeat_changes_no_index(servers: VirtualServers) -> None:
    index = servers.request(1, "GET", "/v1/health/service/web").index
    for sid in MEMBERS * 2:
        servers.advance(TTL_S - 1)
        write(servers, sid, heartbeat, servers.registries[sid], WEB.key, "ttl")
    assert servers.request(1, "GET", "/v1/health/service/web").index == index


def test_a_new_leader_keeps_the_deadline_of_the_last_heartbeat(servers: VirtualServers) -> None:
    leader, follower = servers.leader, servers.followers[0]
    servers.advance(3)
    write(servers, leader, heartbeat, servers.registries[leader], WEB.key, "ttl")
    deadline = servers.now + TTL_S
    servers.advance(3)
    servers.world.kill(leader, powered=True, reason="the test")
    servers.until(lambda: health(servers, follower) == "critical", "the check expires", 60)
    assert servers.now == pytest.approx(deadline, abs=0.1)


def test_nothing_expires_because_the_servers_had_no_leader(servers: VirtualServers) -> None:
    for sid in MEMBERS:
        servers.cut_off(sid)
    servers.advance(3 * TTL_S)
    servers.world.network.heal()
    leader = servers.leader
    servers.advance(TTL_S - 1)
    assert health(servers, leader) == "passing"
    servers.advance(2)
    assert health(servers, leader) == "critical"


def test_a_pause_only_postpones_the_removal_of_a_critical_instance(servers: VirtualServers) -> None:
    check = Check("dead", status=CRITICAL, kind=TTL, ttl_ms=2000, remove_after_ms=8000)
    instance = Instance("app", "app", "node", checks=(check,))
    servers.world.enter(1, register, servers.registries[1], instance, lambda error: None)
    servers.advance(6)
    for sid in MEMBERS:
        servers.world.machines[sid].pause(servers.world.scheduler.now + 3 * SECOND)
    servers.advance(4)
    catalog = servers.registries[1].catalog
    assert catalog.instances("app")
    servers.until(lambda: not catalog.instances("app"), "the instance is removed", 4)


def test_a_member_that_fails_leaves_the_catalog_and_returns(servers: VirtualServers) -> None:
    leader, follower = servers.leader, servers.followers[0]
    alive = servers.registries[leader].members.alive
    servers.world.kill(follower, powered=False, reason="the test")
    servers.until(lambda: f"node-{follower}" not in alive, "it leaves", 10)
    servers.start(follower)
    servers.until(lambda: f"node-{follower}" in alive, "it returns", 10)
