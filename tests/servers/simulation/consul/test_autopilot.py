"""Servers remove the dead ones, join again after a removal, and serve the operator's endpoints. Time is virtual."""

import json
from collections.abc import Sequence
from copy import deepcopy
from functools import partial
from typing import Any

import pytest
from tests.support.matrices import few_or_many
from tests.support.virtual_cluster import Server, VirtualCluster

from quorate.common.net.http.message import Response
from quorate.servers.consul.endpoints.acl.token_store import ANONYMOUS_ID

SETTINGS = "operator/autopilot/configuration"


def voters(server: Server) -> list[str]:
    return sorted(one.name for one in server.state.contacts)


def followers(cluster: VirtualCluster) -> Sequence[Server]:
    return [one for one in cluster.servers if one.component is not None and one is not cluster.leader()]


def index_of(response: Response) -> str:
    return dict(response.headers)["X-Consul-Index"]


@pytest.mark.slow
@few_or_many("replacements", 2, 10)
def test_replacements_under_load_lose_nothing(replacements: int) -> None:
    cluster = VirtualCluster(1, 3, replacements)
    running = cluster.servers[:3]
    running[0].succeed("PUT", "catalog/register", {"Node": "holder", "Address": "10.0.1.1"})
    session = running[0].succeed("PUT", "session/create", {"Node": "holder", "NodeChecks": []})["ID"]
    locks: set[str] = set()

    def acquired(key: str, response: Response) -> None:
        if response.body == b"true":
            locks.add(key)

    for number, new in enumerate(cluster.servers[3:]):
        dead = cluster.leader() if number % 2 else next(one for one in running if one is not cluster.leader())
        running = [*[one for one in running if one is not dead], new]
        before = len(locks)
        for step in range(60):
            for server in (dead, cluster.random.choice(running)):
                cluster.write(server)
                key = f"lock/{number}/{step}/{server.name}"
                server.send("PUT", f"kv/{key}?acquire={session}", 1, partial(acquired, key))
            cluster.run(cluster.random.uniform(0, 0.02))
            if not step:
                dead.wipe()
                new.start()
            if cluster.run(0.4) or all(one.healthy and dead.name not in voters(one) for one in running):
                break
        cluster.await_voters(running)
        assert len(locks) > before
    cluster.assert_nothing_is_lost(running)
    held = running[-1].succeed("GET", "kv/lock/?recurse")
    assert {one["Key"] for one in held if one.get("Session") == session} >= locks


@pytest.mark.slow
def test_dead_servers_are_removed_down_to_three_and_return() -> None:
    cluster = VirtualCluster(1, 5, 0)
    leader, (first, second, third, _) = cluster.leader(), followers(cluster)
    first.crash()
    cluster.run(8)
    assert len(voters(leader)) == 5, "a restart takes this long"
    cluster.split([second], [one for one in cluster.servers if one is not second])
    assert cluster.run(20, lambda: len(voters(leader)) == 3)
    third.crash()
    cluster.write(leader)
    cluster.run(15)
    assert third.name in voters(leader)
    first.start()
    third.start()
    cluster.network.heal()
    cluster.await_voters(cluster.servers)
    cluster.assert_nothing_is_lost([first, second])


@pytest.mark.slow
@pytest.mark.parametrize("settings", [{"CleanupDeadServers": False}, {"CleanupDeadServers": True, "MinQuorum": 4}])
def test_the_settings_keep_a_dead_server(settings: dict[str, object]) -> None:
    cluster = VirtualCluster(1, 4, 0)
    leader, (dead, other, _) = cluster.leader(), followers(cluster)
    first = other.succeed("GET", SETTINGS)["ModifyIndex"]
    assert other.succeed("PUT", f"{SETTINGS}?cas={first}", settings) is True
    dead.crash()
    assert not cluster.run(12, lambda: len(voters(leader)) < 4)
    assert other.succeed("PUT", f"{SETTINGS}?cas={first}", {"CleanupDeadServers": True}) is False
    assert leader.succeed("GET", SETTINGS).items() >= settings.items()
    other.succeed("PUT", SETTINGS, {"CleanupDeadServers": True})
    assert cluster.run(3, lambda: len(voters(leader)) == 3)


@pytest.mark.parametrize("role", [pytest.param("follower", marks=pytest.mark.slow), "leader"])
def test_a_server_that_leaves_beside_a_dead_one_leaves_a_quorum(role: str) -> None:
    cluster = VirtualCluster(1, 3, 0)
    leader, (dead, other) = cluster.leader(), followers(cluster)
    leaving, last = (leader, other) if role == "leader" else (other, leader)
    dead.wipe()
    cluster.write(leaving)
    cluster.run(6)
    leaving.leave()
    assert cluster.run(10, lambda: leaving.component is None and voters(last) == [last.name])
    cluster.assert_nothing_is_lost([last])


@pytest.mark.slow
@pytest.mark.parametrize("role", ["follower", "leader"])
def test_so_does_one_that_leaves_before_a_poll_has_shown_the_death(role: str) -> None:
    cluster = VirtualCluster(1, 3, 0)
    leader, (dead, other) = cluster.leader(), followers(cluster)
    leaving, last = (leader, other) if role == "leader" else (other, leader)
    dead.crash(power_lost=False)
    cluster.run(0.02)
    leaving.leave()
    assert cluster.run(10, lambda: leaving.component is None and voters(last) == [last.name])


@pytest.mark.slow
@pytest.mark.parametrize("first", ["leave", "wipe"])
def test_servers_leave_while_a_new_one_is_slow_to_copy_the_data(first: str) -> None:
    cluster = VirtualCluster(1, 3, 1)
    leader, (follower, last), new = cluster.leader(), followers(cluster), cluster.servers[-1]
    cluster.write(leader)
    new.start()
    component: Any = new.component
    assert cluster.run(10, lambda: component._store is not None)
    journal = component._store.disks[0]
    journal.slowdown = 10**6
    assert cluster.run(10, lambda: leader.is_changing)
    getattr(follower, first)()
    assert cluster.run(10, lambda: follower.component is None)
    leader.leave()
    assert cluster.run(10, lambda: leader.component is None)
    journal.restore_speed()
    cluster.await_voters([last, new])
    cluster.assert_nothing_is_lost([new])


@pytest.mark.slow
def test_a_dead_server_is_removed_while_a_new_one_is_slow_to_copy_the_data(caplog: pytest.LogCaptureFixture) -> None:
    cluster = VirtualCluster(1, 4, 1)
    leader, (first, second, last), new = cluster.leader(), followers(cluster), cluster.servers[-1]
    cluster.write(leader)
    new.start()
    component: Any = new.component
    assert cluster.run(10, lambda: component._store is not None)
    journal = component._store.disks[0]
    journal.slowdown = 10**6
    assert cluster.run(10, lambda: leader.is_changing)
    first.wipe()
    assert cluster.run(10, lambda: len(voters(leader)) == 3)
    assert f"adding {new.name} was interrupted" in caplog.text
    second.wipe()
    leader.succeed("PUT", "kv/a", 1)
    journal.restore_speed()
    cluster.await_voters([leader, last, new])
    cluster.assert_nothing_is_lost([new])


@pytest.mark.slow
def test_a_running_server_that_is_removed_joins_again_with_its_log() -> None:
    cluster = VirtualCluster(1, 3, 0)
    removed, other = followers(cluster)
    other.succeed("PUT", "kv/a", 1)
    index = index_of(removed.call("GET", "kv/a"))
    id_, query = removed.state.id, removed.begin("GET", f"kv/a?index={index}")
    assert other.call("DELETE", f"operator/raft/peer?id={removed.name}").status == 200
    listed = json.loads(other.call("GET", "operator/raft/configuration?stale").body)["Servers"]
    assert sorted(one["Node"] for one in listed) == sorted([cluster.leader().name, other.name])
    other.succeed("PUT", "kv/a", 2)
    cluster.await_voters(cluster.servers)
    assert query, "the blocking query has ended"
    assert removed.state.id == id_
    assert removed.succeed("GET", "kv/a?raw") == 2


def test_a_cold_copy_of_the_servers_stops_beside_the_original(caplog: pytest.LogCaptureFixture) -> None:
    cluster = VirtualCluster(1, 2, 2)
    originals, copies = cluster.servers[:2], cluster.servers[2:]
    for original, copy in zip(originals, copies, strict=True):
        original.crash()
        copy.folders, copy.may_exit = deepcopy(original.folders), True
        original.start()
    cluster.await_voters(originals)
    contacts = originals[0].state.contacts
    for copy in copies:
        copy.start()
    cluster.write(originals[0])
    assert cluster.run(5, lambda: all(copy.component is None for copy in copies))
    assert "is a copy, and its original runs at 10.0.0.1:8300" in caplog.text
    assert [one.state.contacts for one in originals] == [contacts, contacts]
    cluster.assert_nothing_is_lost(originals)
    # Without the original, a copy is a server that has moved.
    for original, copy in zip(originals, copies, strict=True):
        original.crash()
        copy.folders = original.folders
        copy.start()
    cluster.await_voters(copies)
    cluster.assert_nothing_is_lost(copies)


@pytest.mark.slow
def test_a_copy_stops_when_it_finds_its_original_late() -> None:
    cluster = VirtualCluster(1, 3, 1)
    original, copy = followers(cluster)[0], cluster.servers[3]
    original.crash()
    copy.folders, copy.may_exit = deepcopy(original.folders), True
    copy.start()
    assert cluster.run(10, lambda: copy.healthy)
    copy.crash()
    original.start()
    copy.start()
    assert cluster.run(5, lambda: copy.component is None), "two servers have one vote"
    cluster.await_voters(cluster.servers[:3])
    cluster.assert_nothing_is_lost(cluster.servers[:3])


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_a_moved_server_outlasts_its_own_copy_at_its_previous_address(seed: int) -> None:
    cluster = VirtualCluster(seed, 3, 1)
    old, new = followers(cluster)[0], cluster.servers[3]
    old.crash()
    new.folders = deepcopy(old.folders)
    new.start()
    assert cluster.run(10, lambda: new.healthy and bool(new.state.moved_from))
    new.crash()
    old.folders, old.may_exit, new.may_exit = deepcopy(new.folders), True, True
    new.start()
    old.start()
    assert cluster.run(5, lambda: old.component is None)
    assert cluster.run(5, lambda: new.component is not None and new.healthy), "the original stops too"


def test_a_removed_server_does_not_remove_others_for_a_token_that_was_deleted_since() -> None:
    cluster = VirtualCluster(1, 3, 0)
    leader, (removed, other) = cluster.leader(), followers(cluster)
    token = removed.succeed("PUT", "acl/token", {"Policies": [{"Name": "global-management"}]})
    leader.succeed("DELETE", f"operator/raft/peer?id={removed.name}")
    assert cluster.run(5, lambda: removed.state.removed)
    leader.succeed("DELETE", f"acl/token/{token['AccessorID']}")
    response = removed.call("DELETE", f"operator/raft/peer?id={other.name}", token=token["SecretID"])
    assert (response.status, other.name in voters(leader)) == (500, True)


def test_a_starting_server_removes_no_server_before_it_knows_the_anonymous_tokens_rules() -> None:
    cluster = VirtualCluster(1, 3, 0)
    leader, (starting, other) = cluster.leader(), followers(cluster)
    leader.succeed("PUT", "acl/policy", {"Name": "deny", "Rules": 'operator = "deny"'})
    leader.succeed("PUT", f"acl/token/{ANONYMOUS_ID}", {"Policies": [{"Name": "deny"}]})
    starting.crash()
    starting.start()
    response = starting.call("DELETE", f"operator/raft/peer?id={other.name}", token="")
    assert (response.status, other.name in voters(leader)) == (500, True)


@pytest.mark.slow
def test_the_operator_endpoints() -> None:
    cluster = VirtualCluster(1, 3, 0)
    old, (successor, other) = cluster.leader(), followers(cluster)
    assert other.call("POST", "operator/raft/transfer-leader?id=unknown").status == 500
    assert other.succeed("POST", f"operator/raft/transfer-leader?id={successor.name}") == {"Success": True}
    cluster.run(2)
    state = old.succeed("GET", "operator/autopilot/state")
    assert (state["Healthy"], state["FailureTolerance"], state["Leader"]) == (True, 1, successor.name)
    assert [state["Servers"][one.name]["Status"] for one in (old, successor)] == ["voter", "leader"]
    old.succeed("PUT", "catalog/register", {"Node": "n", "Address": "10.0.1.1", "Service": {"Service": "web"}})
    usage = other.succeed("GET", "operator/usage")["Usage"]["dc1"]
    counts = [usage[name] for name in ("Nodes", "Services", "ServiceInstances", "BillableServiceInstances")]
    assert counts == [4, 2, 4, 1]


@pytest.mark.slow
@pytest.mark.parametrize("role", ["follower", "leader"])
def test_a_server_that_is_cut_off_ends_the_blocking_queries_that_are_not_stale(role: str) -> None:
    cluster = VirtualCluster(1, 3, 0)
    server = cluster.leader() if role == "leader" else followers(cluster)[0]
    server.succeed("PUT", "kv/lock", 1)
    targets = [f"{path}?index={index_of(server.call('GET', path))}" for path in ("kv/lock", "catalog/services")]
    failing = [server.begin("GET", target + mode) for target in targets for mode in ("", "&consistent")]
    stale = [server.begin("GET", f"{target}&stale") for target in targets]
    cluster.run(1)
    assert not any(failing)
    cluster.split([server], [one for one in cluster.servers if one is not server])
    # A lock's delay is 15 s.
    cluster.run(10)
    assert [(response.status, response.body) for (response,) in failing] == [(500, b"No cluster leader")] * 4
    assert not any(stale)
