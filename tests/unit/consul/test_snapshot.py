"""Restores that meet faults, live agents and other writes. The clusters are simulated."""

from collections.abc import Iterator
from functools import partial
from random import Random

import pytest
from tests.support.virtual_servers import HTTP, VirtualServers

from quorate.consul.acl_api.token_store import ACL_RECORD
from quorate.consul.agent.member import AgentMember
from quorate.consul.link.membership import Membership
from quorate.consul.snapshot import archive
from quorate.consul.snapshot.restorer import COMMITTED, RESTORE
from quorate.registry.catalog.records import Instance, Node

NODE = {"Node": "n", "Address": "10.9.9.9", "Check": {"CheckID": "serfHealth", "Status": "passing"}}


@pytest.fixture
def servers() -> Iterator[VirtualServers]:
    with VirtualServers(groups=2) as servers:
        yield servers


def save(servers: VirtualServers) -> bytes:
    response = servers.request(1, "GET", "/v1/snapshot").response
    assert response is not None
    assert response.status == 200
    return response.body


def phase(servers: VirtualServers) -> str:
    record = servers.registries[2].catalog.nodes().get(RESTORE)
    return "" if record is None else record.extra["phase"]


def value(servers: VirtualServers, key: str) -> bytes:
    response = servers.request(2, "GET", f"/v1/kv/{key}?raw").response
    assert response is not None
    return response.body


@pytest.mark.parametrize("fault", ["killed", "cut off from the store", "cut off from the ensemble"])
def test_finishing_a_restore_overwrites_no_acknowledged_write(servers: VirtualServers, fault: str) -> None:
    large = Random(1).randbytes(400_000)  # The file has two parts.
    servers.put("kv/a", "saved")
    servers.put("kv/z", large)
    file = save(servers)
    servers.put("kv/z", "newer")
    servers.put("kv/a", "newer")
    assert value(servers, "a") == b"newer"
    servers.send(1, "PUT", "/v1/snapshot", file)
    servers.until(
        lambda: servers.stores[2].server.shards.services[0].machine.store.current[b"a"].value == b"saved", "a"
    )
    assert phase(servers) == COMMITTED
    if fault == "killed":
        servers.world.kill(1, powered=True, reason="the test")
    else:
        (servers.cut_off if fault.endswith("store") else servers.cut_off_ensemble)(1)
    for method, target, body in (("PUT", "kv/a", "acknowledged"), ("PUT", "catalog/register", NODE)):
        while servers.request(2, method, f"/v1/{target}", body).status != 200:
            assert servers.now < 40, "writes wait too long"
    servers.until(lambda: not phase(servers), "another member finishes", 60)
    assert value(servers, "a") == b"acknowledged"
    assert value(servers, "z") == large
    assert servers.get("catalog/node/n", 2)


@pytest.mark.parametrize(
    ("snapshot", "error"),
    [
        (
            archive.Snapshot(1, 1, instances=[Instance("web", "w1")]),
            b"the instance 'w1' in state.bin has no node, expected the field 'node'",
        ),
        (
            archive.Snapshot(1, 1, nodes=[Node(ACL_RECORD, "", extra={"tokens": {"a": {"AccessorID": "a"}}})]),
            b"the token a has no secret, expected the field 'SecretID'",
        ),
    ],
    ids=["instance", "token"],
)
def test_a_file_with_an_incomplete_record_changes_nothing(
    servers: VirtualServers, snapshot: archive.Snapshot, error: bytes
) -> None:
    def steps() -> Iterator[bytes | None]:
        yield (yield from archive.write(snapshot, 0))

    *_, file = steps()
    servers.put("kv/a", "newer")
    response = servers.request(1, "PUT", "/v1/snapshot", file).response
    assert response is not None
    assert response.status == 400
    assert error in response.body
    assert value(servers, "a") == b"newer"


def test_a_restore_whose_member_dies_before_the_commit_changes_nothing(servers: VirtualServers) -> None:
    file = save(servers)
    servers.put("kv/a", "newer")
    servers.send(1, "PUT", "/v1/snapshot", file)
    servers.until(lambda: bool(phase(servers)), "the staging begins")
    servers.world.kill(1, powered=True, reason="the test")
    servers.until(lambda: not phase(servers), "another member discards it", 60)
    assert value(servers, "a") == b"newer"
    assert not [name for name in servers.registries[2].catalog.nodes() if name.startswith(RESTORE)]


def test_a_member_with_a_stale_store_does_not_end_a_restored_session(servers: VirtualServers) -> None:
    servers.put("catalog/register", NODE)
    session = servers.put("session/create", node="n")["ID"]
    assert servers.put(f"kv/lock?acquire={session}")
    file = save(servers)
    servers.cut_off(3)
    servers.advance(4)
    servers.put("catalog/deregister", {"Node": "n"})
    servers.advance(0.5)
    servers.put("snapshot", file)
    servers.world.network.heal()
    servers.advance(15)
    assert servers.get("kv/lock")[0].get("Session") == session


def test_a_restore_that_removes_all_queries_wakes_their_readers(servers: VirtualServers) -> None:
    file = save(servers)
    assert servers.request(1, "POST", "/v1/query", {"Name": "q", "Service": {"Service": "web"}}).status == 200
    listed = servers.request(1, "GET", "/v1/query").response
    assert listed is not None
    parked = servers.send(1, "GET", f"/v1/query?index={dict(listed.headers)['X-Consul-Index']}")
    servers.put("snapshot", file)
    servers.advance(0.1)
    assert parked.json == []


def join(servers: VirtualServers, membership: Membership, member: AgentMember) -> str:
    errors: list[str] = []
    servers.world.enter(1, partial(membership.heartbeat, member, "process", "secret", errors.append))
    servers.until(lambda: bool(errors), "the heartbeat is answered")
    return errors[0]


def test_another_clusters_agents_neither_displace_live_ones_nor_become_servers(servers: VirtualServers) -> None:
    old = Membership(servers.catalogs[1])
    assert not join(servers, old, AgentMember("a", "old", "10.8.0.1", 8301, False))
    assert not join(servers, old, AgentMember("node-1", "server", servers.world.machines[1].address, HTTP, True))
    servers.put("session/create", node="node-1")
    file = save(servers)
    with VirtualServers() as new:
        membership, live = Membership(new.catalogs[1]), AgentMember("a", "new", "10.7.0.1", 8301, False)
        assert not join(new, membership, live)
        new.put("snapshot", file)
        assert not join(new, membership, live)
        assert not membership.servers(), "agents would fail over to the other cluster"
        assert new.get("session/list")
        new.advance(15)
        assert not new.get("session/list"), "the restored node has no agent here"
