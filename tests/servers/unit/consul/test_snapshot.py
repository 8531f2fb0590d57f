"""Restores that meet faults, live agents and other writes. The clusters are simulated."""

from collections.abc import Iterator
from functools import partial
from random import Random

import pytest
from tests.support.virtual_consul import HTTP
from tests.support.virtual_servers import VirtualServers

from lab.simulation.paxos.digest import digest_of
from quorate.servers.consul.endpoints.snapshot import archive
from quorate.servers.consul.rpc.agent_membership import AgentMembership
from quorate.servers.consul.rpc.member import AgentMember
from quorate.servers.kv.protocol.commands import STAGED_ROW
from quorate.servers.kv.protocol.rows import Row, pack_row
from quorate.servers.kv.store.backup import SKIPPED
from quorate.servers.registry.state.records import Instance, pack

NODE = {"Node": "n", "Address": "10.9.9.9", "Check": {"CheckID": "serfHealth", "Status": "passing"}}


@pytest.fixture
def servers() -> Iterator[VirtualServers]:
    # Each member writes snapshots of its own in the middle of a restore.
    with VirtualServers(snapshot_entries=2, kept_entries=0, chunk=1 << 20) as servers:
        yield servers


def save(servers: VirtualServers) -> bytes:
    response = servers.request(1, "GET", "/v1/snapshot").response
    assert response is not None
    assert response.status == 200
    return response.body


def stages(servers: VirtualServers, sid: int) -> int:
    return sum(len(staged.bodies) for staged in servers.stores[sid].service.machine.staged.values())


def value(servers: VirtualServers, key: str) -> bytes:
    response = servers.request(2, "GET", f"/v1/kv/{key}?raw").response
    assert response is not None
    return response.body


def save_and_change(servers: VirtualServers) -> bytes:
    """Return a file of several stages with the key "a" and no node "n", after changing both."""
    for key in "vwxyz":
        servers.put(f"kv/{key}", Random(key).randbytes(300_000))
    servers.put("kv/a", "saved")
    file = save(servers)
    servers.put("kv/a", "newer")
    servers.put("catalog/register", NODE)
    return file


@pytest.mark.slow
def test_a_restore_survives_the_loss_of_the_leader_and_is_seen_at_once(servers: VirtualServers) -> None:
    file, leader, (restoring, other) = save_and_change(servers), servers.leader, servers.followers
    restore = servers.send(restoring, "PUT", "/v1/snapshot", file)
    servers.until(lambda: stages(servers, other) == 2, "the staging is under way")
    servers.restart(leader)

    def finished() -> bool:
        for sid, store in servers.stores.items():
            item = store.service.machine.store.current.get(b"a")
            if item is not None and item.modified > SKIPPED:
                assert item.value == b"saved"
                assert "n" not in servers.registries[sid].catalog.nodes()
        return restore.response is not None

    servers.until(finished, "the restore ends", 60)
    assert restore.status == 200
    servers.put("kv/b", "later")
    servers.advance(5)
    assert value(servers, "a") == b"saved"
    assert len({digest_of(store.service.machine) for store in servers.stores.values()}) == 1


def test_a_restore_whose_member_dies_changes_nothing_and_is_forgotten(servers: VirtualServers) -> None:
    servers.send(1, "PUT", "/v1/snapshot", save_and_change(servers))
    servers.until(lambda: stages(servers, 2) == 2, "the staging is under way")
    servers.world.kill(1, powered=True, reason="the test")
    servers.until(lambda: not stages(servers, 2), "its session expires", 90)
    assert value(servers, "a") == b"newer"
    assert servers.get("catalog/node/n", 2)


def test_a_file_that_is_damaged_at_its_end_changes_nothing(servers: VirtualServers) -> None:
    response = servers.request(1, "PUT", "/v1/snapshot", save_and_change(servers)[:-4]).response
    assert response is not None
    assert (response.status, b"nothing was restored" in response.body) == (400, True)
    servers.until(lambda: not stages(servers, 2), "the stages are dropped", 1)
    assert value(servers, "a") == b"newer"


def test_a_file_with_an_invalid_record_changes_nothing(servers: VirtualServers) -> None:
    record = STAGED_ROW + pack_row(b"service w1@n", Row(pack(Instance("web", "w1"))))

    def steps() -> Iterator[bytes | None]:
        yield (yield from archive.write(1, lambda: [record], 0))

    *_, file = steps()
    servers.put("kv/a", "newer")
    assert servers.request(1, "PUT", "/v1/snapshot", file).status == 400
    assert value(servers, "a") == b"newer"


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


def join(servers: VirtualServers, membership: AgentMembership, member: AgentMember) -> str | None:
    errors: list[str | None] = []
    servers.world.enter(1, partial(membership.heartbeat, member, "process", "secret", errors.append))
    servers.until(lambda: bool(errors), "the heartbeat is answered")
    return errors[0]


def test_another_clusters_agents_neither_displace_live_ones_nor_become_servers(servers: VirtualServers) -> None:
    old = AgentMembership(servers.catalogs[1])
    assert not join(servers, old, AgentMember("a", "old", "10.8.0.1", 8301, False))
    assert not join(servers, old, AgentMember("node-1", "server", servers.world.machines[1].address, HTTP, True))
    servers.put("session/create", node="node-1")
    file = save(servers)
    with VirtualServers() as new:
        membership, live = AgentMembership(new.catalogs[1]), AgentMember("a", "new", "10.7.0.1", 8301, False)
        assert not join(new, membership, live)
        new.put("snapshot", file)
        assert not join(new, membership, live)
        assert [one["Status"] for one in new.get("health/node/a")] == ["passing"]
        assert not membership.servers(), "agents would fail over to the other cluster"
        assert new.get("session/list")
        new.advance(15)
        assert not new.get("session/list"), "the restored node has no agent here"


@pytest.mark.slow
def test_many_critical_checks_fit_in_a_restore() -> None:
    with VirtualServers() as servers:
        # Together, their names exceed the size of a command.
        for number in range(22):
            servers.put("catalog/register", {**NODE, "Node": f"n{number}", "Check": {"CheckID": "x" * 200_000}})
        servers.put("snapshot", save(servers), servers.leader)


def test_a_later_restore_into_a_new_cluster_repeats_no_index() -> None:
    def put_index(servers: VirtualServers) -> int:
        servers.put("kv/a", "newer")
        return servers.stores[servers.leader].service.machine.store.revision

    with VirtualServers() as old:
        old.put("kv/a", "saved")
        file = save(old)
    indexes = []
    for seconds in (0, 5):
        with VirtualServers() as new:
            new.advance(seconds)
            new.request(1, "PUT", "/v1/snapshot", file)
            assert value(new, "a") == b"saved"
            indexes.append([put_index(new) for _ in range(3)])
    assert min(indexes[1]) > max(indexes[0])


def test_repeated_restores_into_one_cluster_stay_below_a_later_restore_elsewhere() -> None:
    with VirtualServers() as first:
        first.put("kv/a", "saved")
        file = save(first)
        for _ in range(3):
            first.advance(0.1)
            first.put("snapshot", file)
        first.put("kv/a", "newer")
        highest = first.stores[first.leader].service.machine.store.revision
    with VirtualServers() as second:
        second.advance(5)
        second.put("snapshot", file)
        assert second.stores[second.leader].service.machine.store.revision > highest
