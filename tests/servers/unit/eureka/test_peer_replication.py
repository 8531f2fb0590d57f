"""Three Eureka servers under faults, each beside a member of the registry. The cluster is simulated."""

import json
from collections.abc import Iterator

import pytest
from tests.support.virtual_consul import MEMBERS
from tests.support.virtual_eureka import VirtualEureka

from quorate.common.time_units import SECOND
from quorate.servers.eureka.settings import EurekaSettings
from quorate.servers.eureka.timings import LEASE_DURATION, TASK_RETENTION

pytestmark = pytest.mark.slow

UP = {"a": "UP"}
LONG_S = 2 * TASK_RETENTION // SECOND


@pytest.fixture
def servers() -> Iterator[VirtualEureka]:
    with VirtualEureka(EurekaSettings(eviction_interval=SECOND, self_preservation=False)) as servers:
        yield servers


def everywhere(servers: VirtualEureka) -> list[dict[str, str]]:
    servers.advance(7)
    return [servers.listed(sid) for sid in MEMBERS]


def in_catalog(servers: VirtualEureka) -> list[str]:
    return [entry["ServiceID"] for entry in servers.get("catalog/service/web", servers.leader)]


def test_last_survivor_accepts_everything_and_the_others_copy_it(servers: VirtualEureka) -> None:
    servers.register(2, "old")
    servers.advance(1)
    for sid in (2, 3):
        servers.world.kill(sid, powered=True, reason="the test")
    servers.advance(10)
    servers.register(1, "a")
    assert [servers.status(1, "PUT", "apps/WEB/a"), servers.status(1, "DELETE", "apps/WEB/old")] == [200, 200]
    assert servers.listed(1) == UP
    servers.start(2)
    assert servers.listed(2) == UP, "the first list of a restarted server is complete"
    servers.start(3)
    assert (everywhere(servers), in_catalog(servers)) == ([UP] * 3, ["a"])


def test_heartbeat_repairs_a_registration_that_a_long_partition_has_dropped(servers: VirtualEureka) -> None:
    servers.cut_off(1)
    servers.register(1, "a")
    servers.advance(LONG_S)
    servers.world.network.heal()
    assert everywhere(servers) == [UP, {}, {}]
    assert servers.status(1, "PUT", "apps/WEB/a") == 200
    assert (everywhere(servers), in_catalog(servers)) == ([UP] * 3, ["a"])


@pytest.mark.parametrize("heard_by", [1, 2])
def test_newer_copy_wins_whichever_server_gets_the_heartbeat(servers: VirtualEureka, heard_by: int) -> None:
    servers.register(1, "a", lastDirtyTimestamp=1, status="STARTING")
    servers.advance(1)
    servers.cut_off(1)
    servers.register(1, "a", lastDirtyTimestamp=2)
    servers.advance(LONG_S)
    servers.world.network.heal()
    for _ in range(2):
        assert servers.status(heard_by, "PUT", "apps/WEB/a") == 200
        found = everywhere(servers)
    assert found == [UP] * 3


@pytest.mark.parametrize("seconds", [10, LONG_S])
def test_missed_cancellation_arrives_or_ends_with_the_lease(servers: VirtualEureka, seconds: int) -> None:
    servers.register(1, "a")
    servers.advance(1)
    servers.cut_off(1)
    assert servers.status(1, "DELETE", "apps/WEB/a") == 200
    servers.advance(seconds)
    servers.world.network.heal()
    assert everywhere(servers) == ([{}, UP, UP] if seconds == LONG_S else [{}] * 3)
    servers.advance(LEASE_DURATION // SECOND - seconds - 6)
    assert ([servers.listed(sid) for sid in MEMBERS], in_catalog(servers)) == ([{}] * 3, [])


def test_override_outlasts_a_short_partition(servers: VirtualEureka) -> None:
    servers.register(1, "a")
    servers.advance(1)
    servers.cut_off(1)
    assert servers.status(1, "PUT", "apps/WEB/a/status?value=OUT_OF_SERVICE") == 200
    servers.advance(10)
    servers.world.network.heal()
    assert everywhere(servers) == [{"a": "OUT_OF_SERVICE"}] * 3


def test_old_override_does_not_hit_a_new_instance(servers: VirtualEureka) -> None:
    servers.register(1, "a", lastDirtyTimestamp=1)
    servers.advance(1)
    servers.cut_off(2)
    assert servers.status(2, "PUT", "apps/WEB/a/status?value=OUT_OF_SERVICE") == 200
    assert servers.status(1, "DELETE", "apps/WEB/a") == 200
    servers.register(1, "a", lastDirtyTimestamp=2)
    servers.advance(LONG_S)
    servers.world.network.heal()
    assert everywhere(servers)[0] == UP


def test_late_override_does_not_hide_a_missed_registration(servers: VirtualEureka) -> None:
    servers.register(1, "a", lastDirtyTimestamp=1, status="STARTING")
    servers.advance(1)
    servers.cut_off(1)
    assert servers.status(1, "PUT", "apps/WEB/a/status?value=UP") == 200
    servers.register(1, "a", lastDirtyTimestamp=2, status="DOWN", leaseInfo={"renewalIntervalInSecs": 1})
    servers.advance(10)
    servers.world.network.heal()
    servers.advance(7)
    assert servers.status(1, "PUT", "apps/WEB/a") == 200
    assert everywhere(servers) == [{"a": "DOWN"}] * 3


def test_consul_client_cancels_a_lease_everywhere_but_cannot_change_it(servers: VirtualEureka) -> None:
    servers.register(1, "a")
    servers.advance(1)
    node = {"Node": "addr-10-2-0-1", "Address": "10.2.0.1"}
    change = servers.request(2, "PUT", "/v1/catalog/register", {**node, "Check": {"Name": "c", "ServiceID": "a"}})
    assert change.response is not None
    assert b"registered by a Eureka client" in change.response.body
    servers.put("catalog/deregister", {**node, "ServiceID": "a"}, servers.followers[0])
    assert (in_catalog(servers), everywhere(servers)) == ([], [{}] * 3)


def test_consul_instance_is_listed_without_a_majority_but_not_copied_by_a_peer(servers: VirtualEureka) -> None:
    servers.put("catalog/register", {"Node": "n", "Address": "10.0.0.9", "Service": {"Service": "web"}})
    servers.advance(1)
    servers.restart(2)
    servers.advance(1)
    servers.cut_off(2)
    servers.advance(10)
    assert (servers.listed(2), servers.eureka[2].leases.instances) == ({"n:web": "UP"}, {})
    assert servers.status(1, "PUT", "apps/WEB/n:web/status?value=OUT_OF_SERVICE") == 200
    assert servers.listed(1) == {"n:web": "OUT_OF_SERVICE"}
    assert servers.status(2, "DELETE", "apps/WEB/n:web") == 503


def test_large_instances_reach_the_peers_and_the_catalog(servers: VirtualEureka) -> None:
    """Together they exceed the limits of a replication batch and of a log entry."""
    ids = [f"i{number:02}" for number in range(20)]
    servers.cut_off(1)
    for id_ in ids:
        servers.register(1, id_, metadata={"a": "x" * 500_000})
    servers.world.network.heal()
    servers.advance(15)
    assert (in_catalog(servers), [len(servers.eureka[sid].leases.instances) for sid in MEMBERS]) == (ids, [20] * 3)


def test_server_finds_itself_among_its_peers(servers: VirtualEureka) -> None:
    assert [len(server.peers.errors()) for server in servers.eureka.values()] == [2] * 3


def test_restarted_server_has_another_version_of_the_delta(servers: VirtualEureka) -> None:
    """py-eureka-client skips a delta whose version and hash code it has seen."""
    versions = set()
    for _ in range(2):
        servers.register(1, "a")
        versions.add(json.loads(servers.respond(1, "GET", "apps/delta").body)["applications"]["versions__delta"])
        servers.restart(1)
    assert len(versions) == 2
