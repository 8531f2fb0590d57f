"""Forced failovers, returning masters and ``protect-data``, on real servers.

tests/servers/simulation/sentinel has more.
"""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.redis import MASTER_NAME, OURS, REDIS, VALKEY, DataServer, Fleet, why_no


@pytest.fixture(params=[REDIS, pytest.param(VALKEY, marks=pytest.mark.soak)])
def fleet(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Fleet]:
    """A master with one key, a replica, and a sentinel that marks no server down."""
    if reason := why_no(request.param):
        pytest.skip(reason)
    fleet = Fleet(tmp_path, [OURS], 1, request.param, down_after_ms=600_000, failover_timeout_ms=600_000)
    with fleet:
        fleet.sentinels[0].execute("SENTINEL", "DEBUG", "INFO-PERIOD", 200, "PUBLISH-PERIOD", 200, "TILT-PERIOD", 100)
        fleet.ready().execute("SET", "ours", 1)
        wait_until(lambda: fleet.servers[1].try_execute("GET", "ours") == "1", TIMEOUT_S, "the replica has the key")
        yield fleet


def fail_over(fleet: Fleet) -> DataServer:
    sentinel = fleet.sentinels[0]
    wait_until(lambda: sentinel.try_execute("SENTINEL", "FAILOVER", MASTER_NAME) == "OK", TIMEOUT_S, "it begins")
    return fleet.switched(fleet.servers[0])


def logged(fleet: Fleet, text: str) -> None:
    wait_until(lambda: text in fleet.sentinels[0].log(), TIMEOUT_S, f"the sentinel logs {text}")


def enable_aof(server: DataServer) -> None:
    server.execute("CONFIG", "SET", "appendonly", "yes")
    wait_until(lambda: server.info("persistence").get("aof_rewrite_in_progress") == 0, TIMEOUT_S, "the file is written")
    server.config.write_text(f"{server.config.read_text()}appendonly yes\n")


def test_master_with_paused_writes_hands_over(fleet: Fleet) -> None:
    old = fleet.servers[0]
    old.execute("CLIENT", "PAUSE", 600_000, "WRITE")
    wait_until(lambda: bool(old.info("clients").get("blocked_clients")), TIMEOUT_S, "a hello is blocked")
    new = fail_over(fleet)
    wait_until(lambda: old.follows(new.address), TIMEOUT_S, "the old master follows")


def test_hung_master_is_replaced_and_its_own_failover_is_aborted(fleet: Fleet) -> None:
    old, replica = fleet.servers
    replica.pause()
    old.execute("SET", "unacknowledged", 1)
    old.execute("FAILOVER", "TO", *replica.address)
    old.pause()
    replica.resume()
    fail_over(fleet)
    logged(fleet, "+failover-forced")
    old.resume()
    wait_until(lambda: old.follows(replica.address), TIMEOUT_S, "the old master follows")


def test_own_failover_that_waits_for_a_dead_replica_is_aborted(fleet: Fleet, tmp_path: Path) -> None:
    old = fleet.servers[0]
    target = DataServer(tmp_path / "target", old.kind, settings={"replica-priority": "0"}, master=old.address)
    fleet.servers.append(target)
    target.start()
    fleet.ready()
    wait_until(lambda: str(old.info()).count("online") == 2, TIMEOUT_S, "both replicas are online")
    target.pause()
    old.execute("SET", "unacknowledged", 1)
    old.execute("FAILOVER", "TO", *target.address)
    new = fail_over(fleet)
    wait_until(lambda: old.follows(new.address), TIMEOUT_S, "the old master follows")


def test_replica_that_restarted_is_promoted_only_with_its_data(fleet: Fleet) -> None:
    old, replica = fleet.servers
    replica.execute("SAVE")
    old.kill()
    replica.kill()
    snapshot = (replica.folder / "dump.rdb").rename(replica.folder / "kept.rdb")
    replica.start()
    logged(fleet, "+reboot")
    with pytest.raises(Exception, match="NOGOODSLAVE"):
        fleet.sentinels[0].execute("SENTINEL", "FAILOVER", MASTER_NAME)
    replica.kill()
    snapshot.rename(replica.folder / "dump.rdb")
    replica.start()
    assert fail_over(fleet).execute("GET", "ours") == "1"


def test_replica_that_restarts_from_its_aof_before_its_first_info_is_promoted(fleet: Fleet) -> None:
    (old, replica), sentinel = fleet.servers, fleet.sentinels[0]
    enable_aof(replica)
    wait_until(lambda: bool(old.info().get("slave0", {}).get("offset")), TIMEOUT_S, "the replica has acknowledged")
    replica.pause()
    sentinel.execute("SENTINEL", "RESET", MASTER_NAME)
    wait_until(lambda: bool(sentinel.replicas()), TIMEOUT_S, "the master has listed the replica")
    old.kill()
    replica.kill()
    replica.start()
    assert fail_over(fleet).execute("GET", "ours") == "1"


@pytest.mark.parametrize("protected", [False, True])
def test_empty_replica_replaces_a_dead_master_unless_the_data_is_protected(fleet: Fleet, protected: bool) -> None:
    (old, replica), sentinel = fleet.servers, fleet.sentinels[0]
    if protected:
        sentinel.execute("SENTINEL", "FLUSHCONFIG")
        sentinel.stop()
        sentinel.config.write_text(f"{sentinel.config.read_text()}sentinel protect-data {MASTER_NAME} yes\n")
        sentinel.start()
        sentinel.execute("SENTINEL", "DEBUG", "INFO-PERIOD", 200, "TILT-PERIOD", 100)
    old.kill()
    replica.kill()
    (replica.folder / "dump.rdb").unlink(missing_ok=True)
    replica.start()
    run_id = replica.info("server")["run_id"]
    wait_until(lambda: sentinel.replicas()[0]["runid"] == run_id, TIMEOUT_S, "the sentinel sees the restart")
    sentinel.execute("SENTINEL", "SET", MASTER_NAME, "down-after-milliseconds", 500, "failover-timeout", 5000)
    if protected:
        logged(fleet, "-failover-abort-no-good-slave")
        assert replica.info()["role"] == "slave"
        sentinel.execute("SENTINEL", "SET", MASTER_NAME, "protect-data", "no")
    assert fleet.switched(old) is replica


@pytest.mark.parametrize("protected", [False, True])
def test_returning_master_follows_an_empty_one_unless_the_data_is_protected(fleet: Fleet, protected: bool) -> None:
    old = fleet.servers[0]
    if protected:
        fleet.sentinels[0].execute("SENTINEL", "SET", MASTER_NAME, "protect-data", "yes")
    old.execute("SAVE")
    old.kill()
    new = fail_over(fleet)
    wait_until(lambda: "replicaof" not in new.config.read_text(), TIMEOUT_S, "the new master has saved its role")
    new.kill()
    (new.folder / "dump.rdb").unlink(missing_ok=True)
    new.start()
    logged(fleet, "+reboot master")
    old.start()
    if protected:
        logged(fleet, "+data-conflict")
        assert old.execute("GET", "ours") == "1"
    else:
        wait_until(lambda: old.follows(new.address), TIMEOUT_S, "the old master follows")


@pytest.mark.parametrize("protected", [False, True])
def test_foreign_server_is_left_alone_only_if_the_data_is_protected(
    fleet: Fleet, tmp_path: Path, protected: bool
) -> None:
    (master, replica), sentinel = fleet.servers, fleet.sentinels[0]
    sentinel.execute("SENTINEL", "SET", MASTER_NAME, "protect-data", "yes" if protected else "no")
    foreign_server = DataServer(tmp_path / "foreign_server", master.kind)
    fleet.servers.append(foreign_server)
    foreign_server.start()
    foreign_server.execute("SET", "foreign", 1)
    replica.kill()
    foreign_server.execute("CONFIG", "SET", "port", replica.port)
    foreign_server.port = replica.port
    if protected:
        logged(fleet, "it has another configuration file")
        assert sentinel.replicas() == []
        assert foreign_server.execute("GET", "foreign") == "1"
    else:
        wait_until(lambda: foreign_server.follows(master.address), TIMEOUT_S, "the foreign server follows")


def restart_twice(fleet: Fleet, old: DataServer) -> None:
    """Each start from a snapshot begins a history, so the second one has no replication id that the sentinel knows."""
    old.start()
    old.execute("SAVE")
    old.kill()
    old.start()


def rename_configuration(fleet: Fleet, old: DataServer) -> None:
    old.config = old.config.rename(old.folder / "renamed.conf")
    old.process.command = old.command()
    old.start()


def attach_new_replica(fleet: Fleet, old: DataServer) -> None:
    old.start()
    late = DataServer(old.folder.with_name("late"), old.kind, master=old.address)
    fleet.servers.append(late)
    late.start()
    wait_until(lambda: late.follows(old.address), TIMEOUT_S, "the new replica has the old master's data")


@pytest.mark.parametrize("start", [restart_twice, rename_configuration, attach_new_replica])
def test_old_master_with_unknown_replication_ids_is_demoted(
    fleet: Fleet, start: Callable[[Fleet, DataServer], None]
) -> None:
    old, sentinel = fleet.servers[0], fleet.sentinels[0]
    known = old.info()["master_replid"]
    if start is restart_twice:
        old.execute("SAVE")
    else:
        enable_aof(old)
    old.kill()
    new = fail_over(fleet)
    new.execute("SET", "later", 1)
    sentinel.execute("SENTINEL", "SET", MASTER_NAME, "failover-timeout", 1000)  # A chained replica waits this long.
    sentinel.pause()
    start(fleet, old)
    info = old.info()
    assert info["role"] == "master"
    assert known not in (info["master_replid"], info["master_replid2"])
    assert old.execute("GET", "ours") == "1"
    sentinel.resume()
    wait_until(lambda: old.follows(new.address), TIMEOUT_S, "the old master follows")
    assert fleet.ready() is new
    assert all(server.execute("GET", "later") == "1" for server in fleet.servers)


def test_half_promoted_replica_outranks_one_that_lags(fleet: Fleet, tmp_path: Path) -> None:
    old, promoted = fleet.servers
    lagging = DataServer(tmp_path / "lagging", old.kind, master=old.address)
    fleet.servers.append(lagging)
    lagging.start()
    fleet.ready()
    old.execute("ACL", "SETUSER", "default", "-psync", "-sync")
    lagging.execute("CLIENT", "KILL", "TYPE", "master")
    old.execute("SET", "later", 1)
    wait_until(lambda: promoted.try_execute("GET", "later") == "1", TIMEOUT_S, "one replica has the later key")
    fleet.sentinels[0].execute("SENTINEL", "DEBUG", "PUBLISH-PERIOD", 600_000)  # The promotion is not undone.
    old.kill()
    promoted.execute("REPLICAOF", "NO", "ONE")
    wait_until(lambda: "master" in [one["role-reported"] for one in fleet.sentinels[0].replicas()], TIMEOUT_S, "seen")
    assert fail_over(fleet) is promoted
    wait_until(lambda: lagging.try_execute("GET", "later") == "1", TIMEOUT_S, "both have the later key")


def test_server_that_starts_as_a_master_from_an_old_snapshot_is_not_preferred(fleet: Fleet, tmp_path: Path) -> None:
    (old, stale), sentinel = fleet.servers, fleet.sentinels[0]
    settings = {"appendonly": "yes", "appendfsync": "always", "replica-priority": "10"}
    complete = DataServer(tmp_path / "complete", old.kind, settings=settings, master=old.address)
    fleet.servers.append(complete)
    complete.start()
    fleet.ready()
    stale.execute("SAVE")
    stale.kill()
    stale.config.write_text(stale.config.read_text().partition("replicaof")[0])
    old.execute("SET", "later", 1)
    wait_until(lambda: complete.try_execute("GET", "later") == "1", TIMEOUT_S, "one replica has the later key")
    wait_until(lambda: complete.info("persistence").get("aof_rewrite_in_progress") == 0, TIMEOUT_S, "it is written")
    for server in (old, complete):
        server.kill()
    for server in (complete, stale):
        server.start()
    wait_until(lambda: sentinel.log().count("+reboot") == 2, TIMEOUT_S, "the sentinel sees both restarts")
    assert fail_over(fleet) is complete


@pytest.mark.parametrize("old_snapshot", [False, True])
def test_master_that_follows_its_empty_replica_is_restored(fleet: Fleet, old_snapshot: bool) -> None:
    master, replica = fleet.servers
    replica.kill()
    if not old_snapshot:  # The first sync has left one, without the key.
        (replica.folder / "dump.rdb").unlink(missing_ok=True)
    master.execute("REPLICAOF", *replica.address)
    replica.start()
    logged(fleet, "+reboot")
    fleet.sentinels[0].execute("SENTINEL", "SET", MASTER_NAME, "down-after-milliseconds", 500)
    logged(fleet, "no replica can replace it")
    fleet.sentinels[0].execute("SENTINEL", "SET", MASTER_NAME, "down-after-milliseconds", 600_000)
    wait_until(lambda: replica.try_execute("GET", "ours") == "1", TIMEOUT_S, "the replica has the key again")
    assert fleet.master() is master


def test_master_that_follows_a_replica_of_priority_zero_is_restored(fleet: Fleet) -> None:
    (master, replica), sentinel = fleet.servers, fleet.sentinels[0]
    replica.execute("CONFIG", "SET", "replica-priority", 0)
    master.execute("ACL", "SETUSER", "default", "-psync", "-sync")
    replica.execute("CLIENT", "KILL", "TYPE", "master")
    master.execute("SET", "later", 1)
    master.execute("REPLICAOF", *replica.address)
    master.execute("ACL", "SETUSER", "default", "+psync", "+sync")
    wait_until(lambda: int(sentinel.replicas()[0]["slave-priority"]) == 0, TIMEOUT_S, "the sentinel sees the priority")
    sentinel.execute("SENTINEL", "SET", MASTER_NAME, "down-after-milliseconds", 500)
    wait_until(lambda: replica.try_execute("GET", "later") == "1", TIMEOUT_S, "the replica has the later key")
    assert fleet.master() is master


def test_master_is_not_restored_by_a_sentinel_that_knows_no_replica(fleet: Fleet) -> None:
    (master, replica), sentinel = fleet.servers, fleet.sentinels[0]
    master.kill()
    (master.folder / "dump.rdb").unlink(missing_ok=True)
    sentinel.execute("SENTINEL", "RESET", MASTER_NAME)
    # A start script that asks the sentinels for the master gets this server's own address.
    master.config.write_text(f"{master.config.read_text()}replicaof {master.host} {master.port}\n")
    master.start()
    wait_until(lambda: sentinel.master()["role-reported"] == "slave", TIMEOUT_S, "the sentinel sees the role")
    sentinel.execute("SENTINEL", "SET", MASTER_NAME, "down-after-milliseconds", 500)
    logged(fleet, "-failover-abort-no-good-slave")
    assert "no replica can replace it" not in sentinel.log()
    assert replica.execute("GET", "ours") == "1"
