"""Servers recover from a lost quorum with ``raft/peers.json``. Time is virtual."""

import pytest
from tests.support.virtual_cluster import Server, VirtualCluster

from quorate.errors import UsageError


def stopped_cluster(seed: int, founders: int, spares: int = 0) -> tuple[VirtualCluster, Server, Server]:
    """Return a cluster whose servers are down, a server with all writes, and one that lacks the last ones."""
    cluster = VirtualCluster(seed, founders, spares)
    current = cluster.leader()
    lagging = cluster.random.choice([one for one in cluster.servers[:founders] if one is not current])
    for server in (lagging, current):
        cluster.write(current)
        cluster.run(1)
        server.crash()
    for server in cluster.servers:
        server.crash()
    assert len(cluster.written) == 6
    return cluster, current, lagging


@pytest.mark.slow
def test_a_survivor_serves_stale_reads_and_then_recovers(caplog: pytest.LogCaptureFixture) -> None:
    cluster = VirtualCluster(1, 3, 1)
    survivor, *lost, new = cluster.servers
    session = survivor.succeed("PUT", "session/create", {"Node": survivor.name, "NodeChecks": []})["ID"]
    assert survivor.succeed("PUT", f"kv/lock?acquire={session}", 1)
    cluster.write(survivor)
    cluster.run(2)
    for server in cluster.servers:
        server.crash()
    survivor.start()
    new.start()
    assert cluster.run(30, lambda: "no quorum: 1 of 3 servers respond" in caplog.text)
    (before,) = survivor.succeed("GET", "kv/lock?stale")
    assert survivor.call("GET", "snapshot?stale").status == 200

    survivor.crash()
    survivor.write_peers([survivor])
    survivor.start()
    cluster.await_voters([survivor, new])
    assert not survivor.has_peers_file
    (after,) = new.succeed("GET", "kv/lock")
    assert "Session" not in after
    assert after["LockIndex"] > before["LockIndex"] + 10**9, "the lost writes may have used the next numbers"

    for server in lost:
        server.may_exit = True
        server.start()
    assert cluster.run(5, lambda: all(server.component is None for server in lost))
    assert "has recovered the cluster without this server" in caplog.text
    lost[0].wipe()
    lost[1].write_peers([survivor, lost[1]])
    for server in lost:
        server.start()
    cluster.await_voters(cluster.servers)
    cluster.assert_nothing_is_lost(cluster.servers)


def test_the_listed_servers_wait_for_the_best_log(caplog: pytest.LogCaptureFixture) -> None:
    cluster, current, lagging = stopped_cluster(1, 3, 1)
    listed = [lagging, current, cluster.servers[-1]]
    for server in listed:
        server.write_peers(listed)
    for server in (lagging, listed[-1]):
        server.start()
    assert not cluster.run(5, lambda: lagging.healthy)
    assert f"waiting for the server at {current.machine.address}:8300" in caplog.text
    current.start()
    cluster.await_voters(listed)
    cluster.assert_nothing_is_lost(listed)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, *[pytest.param(seed, marks=pytest.mark.soak) for seed in range(2, 30)]])
def test_a_recovery_survives_power_failures(seed: int) -> None:
    cluster, *listed = stopped_cluster(seed, 3)
    for server in listed:
        server.write_peers(listed)
    for _ in range(12):
        for server in listed:
            server.start()
        versions = [one.state.version for one in listed]
        if cluster.random.random() < 0.5:
            cluster.run(4.5, lambda: versions != [one.state.version for one in listed])  # noqa: B023
        cluster.run(cluster.random.choice([0, 0.003, 0.02, 0.05]))
        cluster.random.choice(listed).crash()
    for server in listed:
        server.start()
    cluster.await_voters(listed)
    cluster.assert_nothing_is_lost(listed)
    assert all(len(one.state.ancestors) == 1 and not one.has_peers_file for one in listed)


def test_a_file_does_not_replace_a_cluster_that_has_its_quorum(caplog: pytest.LogCaptureFixture) -> None:
    """The other servers would exit, and the writes that they have acknowledged meanwhile would be lost."""
    cluster = VirtualCluster(1, 3, 0)
    single, *others = cluster.servers
    single.crash()
    others[0].succeed("PUT", "kv/meanwhile", 1)
    single.write_peers([single])
    single.start()
    cluster.run(5)
    assert "peers.json: not recovering, because s2, s3 still form a quorum" in caplog.text
    assert others[0].succeed("GET", "kv/meanwhile?raw") == 1


@pytest.mark.slow
def test_nor_one_whose_servers_it_finds_only_through_a_join_address() -> None:
    cluster = VirtualCluster(1, 2, 1)
    single, replaced, new = cluster.servers
    single.leave()
    new.start()
    cluster.await_voters([replaced, new])
    replaced.leave()
    cluster.await_voters([new])
    new.succeed("PUT", "kv/meanwhile", 1)
    single.write_peers([single])
    single.start()
    cluster.run(5)
    assert new.succeed("GET", "kv/meanwhile?raw") == 1


@pytest.mark.slow
def test_a_file_that_was_refused_does_not_take_effect_when_another_server_restarts() -> None:
    cluster = VirtualCluster(1, 3, 0)
    single, running, restarted = cluster.servers
    single.crash()
    single.write_peers([single])
    single.start()
    running.succeed("PUT", "kv/meanwhile", 1)
    restarted.crash()
    cluster.run(5)
    restarted.start()
    assert running.succeed("GET", "kv/meanwhile?raw") == 1


@pytest.mark.slow
def test_nor_does_it_take_effect_in_a_partition_but_only_at_the_next_start() -> None:
    cluster = VirtualCluster(1, 3, 0)
    single, *others = cluster.servers
    single.crash()
    single.write_peers([single])
    single.start()
    others[0].succeed("PUT", "kv/meanwhile", 1)
    cluster.run(2)
    cluster.split([single], others)
    cluster.run(6)
    cluster.network.heal()
    cluster.run(4)
    assert others[0].succeed("GET", "kv/meanwhile?raw") == 1
    for server in cluster.servers:
        server.crash()
    single.start()
    cluster.await_voters([single])


@pytest.mark.slow
def test_a_server_that_was_removed_and_could_not_join_again_recovers_its_former_data() -> None:
    cluster = VirtualCluster(1, 2, 0)
    left, last = cluster.servers
    left.succeed("PUT", "kv/a", 1)
    left.leave()
    assert cluster.run(10, lambda: left.component is None)
    last.wipe()
    left.start()
    assert cluster.run(1, lambda: not left.state.removed)
    left.crash()
    left.write_peers([left])
    left.start()
    assert cluster.run(10, lambda: left.healthy)
    assert left.succeed("GET", "kv/a?raw") == 1


def test_a_file_that_does_not_list_the_server_is_refused() -> None:
    server, other = VirtualCluster(1, 0, 2, wait=False).servers
    server.write_peers([other])
    with pytest.raises(UsageError, match=r"peers\.json: this server is not listed"):
        server.start()
