"""Sentinels keep the data if they can recover with it. With ``protect-data``, they never recover without it."""

import pytest
from tests.servers.simulation.sentinel.scenario import FIRST, Scenario
from tests.servers.simulation.sentinel.test_failovers import leader
from tests.servers.simulation.sentinel.test_forced_failover import fail_over, send

from lab.simulation.sentinel.options import ADDRESS_REUSED
from lab.simulation.sentinel.persistence import RedisDisk
from lab.simulation.sentinel.run import SIMULATION
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.sentinel.monitor.instances import DataOrigin

SECOND_SERVER, THIRD_SERVER = FIRST + 1, FIRST + 2
FOREIGN = {b"foreign": b"1"}


def filled(replicas: int) -> Scenario:
    """Return a deployment with data and without writers."""
    scenario = Scenario(replicas=replicas, writers=0, down_after=2 * SECOND, failover_timeout=2 * SECOND)
    send(scenario, FIRST, "SET", "ours", 1)
    return scenario


def protected(replicas: int) -> Scenario:
    """Return a ``filled`` deployment with ``protect-data``."""
    scenario = filled(replicas)
    for sentinel in scenario.world.sentinels:
        assert scenario.execute(sentinel, "SENTINEL", "SET", "mymaster", "protect-data", "yes") == "OK"
    return scenario


def events(scenario: Scenario) -> set[str]:
    return {text.split()[0] for _, _, text in scenario.events}


def restart(scenario: Scenario, sid: int, disk: RedisDisk | None = None) -> None:
    scenario.kill(sid)
    if disk is not None:
        scenario.world.redis_disks[sid] = disk
    scenario.world.start(sid)


@pytest.mark.slow
def test_replica_in_its_first_sync_is_not_promoted(caplog: pytest.LogCaptureFixture) -> None:
    scenario = protected(1)
    scenario.world.options["sync_delay"] = 60 * SECOND
    restart(scenario, SECOND_SERVER, RedisDisk(scenario.world.address(FIRST)))
    scenario.run_for(SECOND)
    assert str(scenario.execute(1, "SENTINEL", "FAILOVER", "mymaster")).startswith("NOGOODSLAVE")
    scenario.kill(FIRST)
    scenario.until(lambda: "-failover-abort-no-good-slave" in events(scenario), 5 * SECOND)
    assert scenario.world.leader() == FIRST
    assert "has not finished its first sync" in caplog.text


def demote_into_a_cycle(scenario: Scenario, keeps_data: bool) -> None:
    """Make the master follow its own replica, as a late order can. That replica has restarted empty."""
    world = scenario.world
    scenario.kill(SECOND_SERVER)
    if keeps_data:
        send(scenario, FIRST, "REPLICAOF", *world.address(SECOND_SERVER))
    else:
        restart(scenario, FIRST, RedisDisk(world.address(SECOND_SERVER)))
    world.redis_disks[SECOND_SERVER] = RedisDisk(world.address(FIRST))
    world.start(SECOND_SERVER)


@pytest.mark.slow
@pytest.mark.parametrize("keeps_data", [False, True])
def test_demoted_master_is_restored_if_no_replica_has_its_data(keeps_data: bool) -> None:
    scenario = filled(1)
    demote_into_a_cycle(scenario, keeps_data)
    scenario.until(lambda: not scenario.server(FIRST).master and not scenario.world.disagreement())
    assert scenario.world.leader() == FIRST
    assert (b"ours" in scenario.world.redis_disks[SECOND_SERVER].data) == keeps_data


@pytest.mark.slow
def test_demoted_master_is_not_restored_while_a_replica_that_may_have_the_data_is_down() -> None:
    scenario = protected(2)
    scenario.run_for(SECOND)
    scenario.kill(THIRD_SERVER)
    demote_into_a_cycle(scenario, keeps_data=False)
    scenario.until(lambda: "-failover-abort-no-good-slave" in events(scenario))
    scenario.run_for(SECOND)
    scenario.world.start(THIRD_SERVER)
    scenario.until(lambda: not scenario.world.disagreement())
    assert b"ours" in scenario.world.redis_disks[FIRST].data


@pytest.mark.slow
def test_master_that_restarts_empty_as_its_own_replica_is_replaced() -> None:
    """It enters SDOWN only after two info-periods, which here is more than ten times down-after."""
    scenario = Scenario(replicas=1, writers=0, down_after=SECOND)
    world = scenario.world
    send(scenario, FIRST, "SET", "ours", 1)
    restart(scenario, FIRST, RedisDisk(world.address(FIRST)))
    scenario.until(lambda: world.leader() == SECOND_SERVER and not world.disagreement())
    assert b"ours" in world.redis_disks[FIRST].data


@pytest.mark.slow
@pytest.mark.parametrize("keeps_data", [False, True])
def test_master_that_follows_a_stale_replica_is_restored_only_with_that_data(keeps_data: bool) -> None:
    scenario = filled(1)
    world = scenario.world
    scenario.server(FIRST).denied = {b"PSYNC"}
    send(scenario, FIRST, "CLIENT", "KILL", "TYPE", "replica")
    send(scenario, FIRST, "SET", "later", 1)
    scenario.run_for(25 * SECOND)
    assert b"later" not in world.redis_disks[SECOND_SERVER].data
    if keeps_data:
        send(scenario, FIRST, "REPLICAOF", *world.address(SECOND_SERVER))
        scenario.server(FIRST).denied = set()
    else:
        restart(scenario, FIRST, RedisDisk(world.address(SECOND_SERVER)))
    scenario.run_for(40 * SECOND)
    assert set(world.redis_disks[SECOND_SERVER].data) == ({b"ours", b"later"} if keeps_data else {b"ours"})


@pytest.mark.slow
@pytest.mark.parametrize("manual", [False, True])
def test_demoted_master_outranks_a_replica_that_restarts_from_its_aof(manual: bool) -> None:
    scenario = filled(1)
    world = scenario.world
    scenario.run_for(11 * SECOND)
    scenario.kill(SECOND_SERVER)
    send(scenario, FIRST, "SET", "later", 1)
    send(scenario, FIRST, "REPLICAOF", *world.address(SECOND_SERVER))
    world.redis_disks[SECOND_SERVER].position = None
    world.start(SECOND_SERVER)
    scenario.run_for(2 * SECOND)
    if manual:
        scenario.monitor(1).failover(scenario.master(1))
    scenario.until(lambda: b"later" in world.redis_disks[SECOND_SERVER].data, (5 if manual else 40) * SECOND)


@pytest.mark.slow
def test_demoted_master_that_crashes_is_replaced_at_the_first_attempt() -> None:
    scenario = Scenario(replicas=1, writers=0, down_after=2 * SECOND)
    send(scenario, FIRST, "SET", "ours", 1)
    scenario.kill(SECOND_SERVER)
    send(scenario, FIRST, "SET", "later", 1)
    send(scenario, FIRST, "REPLICAOF", *scenario.world.address(SECOND_SERVER))
    scenario.world.start(SECOND_SERVER)
    scenario.run_for(11 * SECOND)
    scenario.kill(FIRST)
    scenario.until_switched(FIRST)
    assert "-failover-abort-no-good-slave" not in events(scenario)


@pytest.mark.slow
def test_master_that_restarted_stale_is_not_restored_over_a_replica_that_it_never_fed() -> None:
    scenario = filled(1)
    world = scenario.world
    send(scenario, FIRST, "SET", "later", 1)
    scenario.run_for(11 * SECOND)
    for sid in world.servers:
        scenario.kill(sid)
    del world.redis_disks[FIRST].data[b"later"]
    world.redis_disks[FIRST].position = (scenario.master(1).replid, 50)
    world.redis_disks[SECOND_SERVER].position = None
    world.start(FIRST)
    scenario.run_for(2 * SECOND)
    send(scenario, FIRST, "REPLICAOF", *world.address(SECOND_SERVER))
    world.start(SECOND_SERVER)
    scenario.until(lambda: b"later" in world.redis_disks[FIRST].data)


@pytest.mark.slow
@pytest.mark.parametrize("disconnects", [False, True])
def test_master_that_gets_its_role_back_during_the_election_stays(disconnects: bool) -> None:
    scenario = Scenario(replicas=1, writers=0, down_after=2 * SECOND, disk_latency=10 * MILLISECOND)
    world = scenario.world
    send(scenario, FIRST, "SET", "ours", 1)
    scenario.kill(SECOND_SERVER)
    send(scenario, FIRST, "SET", "later", 1)
    send(scenario, FIRST, "REPLICAOF", *world.address(SECOND_SERVER))
    world.start(SECOND_SERVER)
    scenario.until(lambda: "+try-failover" in events(scenario))
    send(scenario, FIRST, "REPLICAOF", "NO", "ONE")
    if disconnects:  # as after the order of another sentinel
        send(scenario, FIRST, "CLIENT", "KILL", "TYPE", "normal")
    scenario.run_for(11 * SECOND)
    assert (world.leader(), world.disagreement()) == (FIRST, None)


def rediscover_a_silent_replica(scenario: Scenario) -> None:
    """Let the sentinels learn of the replica from the master alone. Then stop both servers."""
    world = scenario.world
    scenario.run_for(2 * SECOND)
    world.machines[SECOND_SERVER].pause(world.scheduler.now + 60 * SECOND)
    for sentinel in world.sentinels:
        scenario.execute(sentinel, "SENTINEL", "RESET", "mymaster")
        scenario.run_for(3 * SECOND)  # It finds the other sentinels again.
    scenario.kill(FIRST)
    scenario.kill(SECOND_SERVER)


@pytest.mark.slow
@pytest.mark.parametrize("master_returns", [False, True])
def test_replica_that_restarts_with_its_data_before_its_first_info_is_promoted(master_returns: bool) -> None:
    scenario = protected(1)
    world = scenario.world
    world.options["keeps_data"] = True
    rediscover_a_silent_replica(scenario)
    world.redis_disks[SECOND_SERVER].position = None
    world.start(SECOND_SERVER)
    if master_returns:
        world.redis_disks[FIRST] = RedisDisk(world.address(FIRST))
        world.start(FIRST)
    scenario.until(lambda: world.leader() == SECOND_SERVER)
    assert b"ours" in world.redis_disks[SECOND_SERVER].data


@pytest.mark.slow
def test_replica_whose_sync_only_the_master_reports_is_promoted_after_a_restart() -> None:
    scenario = protected(1)
    world = scenario.world
    world.options["keeps_data"] = True
    scenario.run_for(2 * SECOND)
    world.machines[SECOND_SERVER].pause(world.scheduler.now + 60 * SECOND)
    scenario.run_for(SECOND)
    replicas = [replica for sid in world.sentinels for replica in scenario.master(sid).replicas.values()]
    for replica in replicas:
        replica.origin = DataOrigin.FIRST_SYNC
    scenario.until(lambda: all(replica.origin is DataOrigin.REPLICATED for replica in replicas), 11 * SECOND)
    scenario.kill(FIRST)
    scenario.kill(SECOND_SERVER)
    world.redis_disks[SECOND_SERVER].position = None
    world.start(SECOND_SERVER)
    scenario.until(lambda: world.leader() == SECOND_SERVER)


@pytest.mark.slow
def test_replica_that_restarts_empty_before_its_first_info_is_not_promoted() -> None:
    scenario = protected(1)
    rediscover_a_silent_replica(scenario)
    scenario.world.options["keeps_data"] = False
    scenario.world.redis_disks[SECOND_SERVER] = RedisDisk(None)
    scenario.world.start(SECOND_SERVER)
    send(scenario, SECOND_SERVER, "SET", "stray", 1)
    scenario.until(lambda: "-failover-abort-no-good-slave" in events(scenario))
    assert scenario.world.leader() == FIRST


@pytest.mark.slow
@pytest.mark.parametrize("snapshot", [False, True])
def test_servers_that_restart_with_their_data_are_promoted_and_demoted(snapshot: bool) -> None:
    scenario = protected(1)
    scenario.run_for(2 * SECOND)
    for sid in (FIRST, SECOND_SERVER):
        scenario.kill(sid)
        scenario.world.redis_disks[sid].roll_back(1, snapshot)
    scenario.world.start(SECOND_SERVER)
    scenario.until_switched(FIRST)
    scenario.world.start(FIRST)
    scenario.until(lambda: not scenario.world.disagreement(), 5 * SECOND)
    assert not events(scenario) & {"+foreign-server", "+data-conflict"}


@pytest.mark.slow
def test_empty_server_at_a_known_address_becomes_a_replica() -> None:
    scenario = filled(1)
    disk = RedisDisk(None)
    restart(scenario, SECOND_SERVER, disk)
    scenario.until(lambda: b"ours" in disk.data, 25 * SECOND)


@pytest.mark.slow
@pytest.mark.parametrize(("written", "forgotten"), [(False, False), (True, False), (True, True)])
def test_returning_master_keeps_its_data_if_the_new_one_restarted_empty(written: bool, forgotten: bool) -> None:
    scenario = protected(1)
    scenario.kill(FIRST)
    scenario.until_switched(FIRST)
    scenario.world.options["keeps_data"] = not forgotten  # INFO does not tell how much an append-only file held.
    restart(scenario, SECOND_SERVER, RedisDisk(None))
    scenario.world.options["keeps_data"] = True
    scenario.run_for(SECOND)
    if written:
        send(scenario, SECOND_SERVER, "SET", "new", 1)
        scenario.run_for(10 * SECOND)
    for sentinel in scenario.world.sentinels * forgotten:
        restart(scenario, sentinel)
    scenario.run_for(SECOND)
    scenario.world.start(FIRST)
    scenario.run_for(11 * SECOND)
    assert scenario.event_names(1).count("+data-conflict") == 1
    assert b"ours" in scenario.world.redis_disks[FIRST].data
    send(scenario, FIRST, "REPLICAOF", *scenario.world.address(SECOND_SERVER))
    scenario.until(lambda: not scenario.world.disagreement(), SECOND)


@pytest.mark.slow
def test_returning_master_is_demoted_if_clients_have_emptied_the_new_one() -> None:
    scenario = protected(1)
    scenario.kill(FIRST)
    scenario.until_switched(FIRST)
    scenario.world.redis_disks[SECOND_SERVER].data.clear()
    scenario.run_for(11 * SECOND)
    scenario.world.start(FIRST)
    scenario.until(lambda: not scenario.world.disagreement(), 11 * SECOND)


@pytest.mark.slow
def test_earlier_master_that_restarts_empty_and_receives_writes_is_demoted() -> None:
    """Its file is read-only and names no master, and a proxy sends writes to any server with the master role."""
    scenario = protected(1)
    fail_over(scenario)
    scenario.until(lambda: scenario.world.leader() != FIRST and not scenario.world.disagreement())
    scenario.run_for(SECOND)
    scenario.world.options["keeps_data"] = False
    restart(scenario, FIRST, RedisDisk(None))
    send(scenario, FIRST, "SET", "stray", 1)
    scenario.until(lambda: not scenario.world.disagreement(), 21 * SECOND)


@pytest.mark.slow
def test_replica_that_restarts_empty_as_a_master_and_receives_writes_is_demoted() -> None:
    scenario = protected(1)
    scenario.world.options["keeps_data"] = False
    restart(scenario, SECOND_SERVER, RedisDisk(None))
    send(scenario, SECOND_SERVER, "SET", "stray", 1)
    scenario.until(lambda: not scenario.world.disagreement(), 21 * SECOND)


@pytest.mark.slow
@pytest.mark.parametrize("append_only", [False, True])
def test_server_that_restarts_empty_is_not_promoted_for_a_stray_write(append_only: bool) -> None:
    scenario = protected(1)
    fail_over(scenario)
    scenario.until(lambda: scenario.world.leader() != FIRST and not scenario.world.disagreement())
    scenario.run_for(SECOND)
    scenario.kill(SECOND_SERVER)
    scenario.world.options["keeps_data"] = append_only
    restart(scenario, FIRST, RedisDisk(None))
    scenario.run_for(SECOND)
    send(scenario, FIRST, "SET", "stray", 1)
    scenario.run_for(10 * SECOND)
    scenario.world.options["keeps_data"] = True
    scenario.world.start(SECOND_SERVER)
    scenario.until(lambda: not scenario.world.disagreement(), 21 * SECOND)
    assert b"ours" in scenario.world.redis_disks[scenario.world.leader()].data


def test_restarted_sentinels_prefer_a_replica_to_a_diverged_master() -> None:
    scenario = filled(2)
    send(scenario, THIRD_SERVER, "REPLICAOF", "NO", "ONE")
    send(scenario, THIRD_SERVER, "SET", "diverged", "x" * 10_000)
    send(scenario, FIRST, "SET", "later", 1)
    scenario.kill(FIRST)
    for sentinel in scenario.world.sentinels:
        restart(scenario, sentinel)
    scenario.until(lambda: scenario.world.leader() != FIRST)
    assert scenario.world.leader() == SECOND_SERVER


@pytest.mark.slow
@pytest.mark.parametrize("restarted", [False, True])
def test_lagging_replica_loses_to_one_that_a_dead_leader_has_promoted(restarted: bool) -> None:
    scenario = filled(2)
    world = scenario.world
    scenario.run_for(SECOND)
    world.network.block(world.machines[FIRST], world.machines[THIRD_SERVER])
    send(scenario, FIRST, "SET", "later", 1)
    scenario.until(lambda: b"later" in world.redis_disks[SECOND_SERVER].data)
    scenario.kill(FIRST)
    scenario.until(lambda: not scenario.server(SECOND_SERVER).master)
    dead = leader(scenario)
    scenario.kill(dead)
    if restarted:
        for sentinel in sorted(set(world.sentinels) - {dead}):
            restart(scenario, sentinel)
    scenario.until(lambda: "+switch-master" in events(scenario))
    assert world.leader() == SECOND_SERVER
    scenario.until(lambda: b"later" in world.redis_disks[THIRD_SERVER].data)


@pytest.mark.slow
@pytest.mark.parametrize("promoted", [SECOND_SERVER, THIRD_SERVER])
def test_restarted_replica_loses_to_one_that_a_dead_leader_has_promoted(promoted: int) -> None:
    scenario = filled(2)
    world, stale = scenario.world, SECOND_SERVER + THIRD_SERVER - promoted
    world.options["keeps_data"] = True
    scenario.run_for(11 * SECOND)
    scenario.kill(stale)
    send(scenario, FIRST, "SET", "later", 1)
    scenario.kill(FIRST)
    world.redis_disks[stale].position = None
    world.start(stale)
    send(scenario, promoted, "REPLICAOF", "NO", "ONE")
    scenario.until(lambda: world.leader() != FIRST)
    assert world.leader() == promoted


@pytest.mark.slow
def test_master_that_returns_twice_from_a_snapshot_is_demoted() -> None:
    scenario = filled(1)
    scenario.run_for(2 * SECOND)
    scenario.kill(FIRST)
    scenario.until_switched(FIRST)
    scenario.server(SECOND_SERVER).denied = {b"PSYNC"}
    scenario.world.redis_disks[FIRST].roll_back(1, snapshot=True)
    scenario.world.start(FIRST)
    scenario.until(lambda: scenario.server(FIRST).master)
    disk = RedisDisk(None)
    disk.data, disk.position = {b"ours": b"1"}, (scenario.server(FIRST).backlog.id, 1 << 10)
    restart(scenario, FIRST, disk)
    scenario.server(SECOND_SERVER).denied = set()
    scenario.until(lambda: not scenario.world.disagreement(), 21 * SECOND)


@pytest.mark.slow
def test_replica_that_restarts_empty_and_then_loads_a_backup_is_promoted() -> None:
    scenario = protected(1)
    scenario.kill(FIRST)
    restart(scenario, SECOND_SERVER, RedisDisk(scenario.world.address(FIRST)))
    scenario.run_for(4 * SECOND)
    assert scenario.world.leader() == FIRST
    scenario.world.options["loading"] = 2 * SECOND
    backup = RedisDisk(scenario.world.address(FIRST))
    backup.data = {b"ours": b"1"}
    restart(scenario, SECOND_SERVER, backup)
    scenario.until(lambda: scenario.world.leader() == SECOND_SERVER)


@pytest.mark.slow
def test_failover_continues_without_the_data_once_protection_is_off(caplog: pytest.LogCaptureFixture) -> None:
    scenario = protected(1)
    scenario.kill(FIRST)
    restart(scenario, SECOND_SERVER, RedisDisk(scenario.world.address(FIRST)))
    scenario.run_for(20 * SECOND)
    assert scenario.world.leader() == FIRST
    for sentinel in scenario.world.sentinels:
        scenario.execute(sentinel, "SENTINEL", "SET", "mymaster", "protect-data", "no")
    scenario.until(lambda: scenario.world.leader() == SECOND_SERVER, 2 * SECOND)
    assert "is promoted although it has not finished its first sync" in caplog.text


# ---- Foreign servers


def foreign_disk() -> RedisDisk:
    disk = RedisDisk(None)
    disk.data, disk.position = dict(FOREIGN), ("f" * 40, 1 << 30)
    return disk


def listed(scenario: Scenario) -> int:
    replicas = scenario.execute(1, "SENTINEL", "REPLICAS", "mymaster")
    assert isinstance(replicas, list)
    return len(replicas)


@pytest.mark.slow
@pytest.mark.parametrize("restarted", [0, 1])
def test_foreign_server_is_neither_reconfigured_nor_promoted(restarted: int) -> None:
    scenario = protected(2)
    disk = foreign_disk()
    restart(scenario, THIRD_SERVER, disk)
    scenario.run_for(11 * SECOND)
    assert scenario.event_names(1).count("+foreign-server") == 1
    assert not scenario.master(1).replicas[f"10.0.0.{THIRD_SERVER}:6379"].carries_hellos
    for sentinel in scenario.world.sentinels * restarted:
        restart(scenario, sentinel)
    scenario.run_for(11 * SECOND * restarted)
    assert listed(scenario) == 1
    scenario.kill(FIRST)
    scenario.until(lambda: "+failover-end" in events(scenario), 3 * SECOND)
    scenario.run_for(100 * MILLISECOND)
    assert (scenario.world.leader(), scenario.server(THIRD_SERVER).master, disk.data) == (SECOND_SERVER, None, FOREIGN)


@pytest.mark.slow
def test_foreign_server_that_the_operator_attaches_is_soon_promotable() -> None:
    scenario = protected(1)
    restart(scenario, SECOND_SERVER, foreign_disk())
    scenario.until(lambda: "+foreign-server" in events(scenario))
    scenario.run_for(SECOND)
    send(scenario, SECOND_SERVER, "REPLICAOF", *scenario.world.address(FIRST))
    scenario.run_for(2 * SECOND)
    assert listed(scenario) == 1
    scenario.kill(FIRST)
    scenario.until(lambda: scenario.world.leader() == SECOND_SERVER, 3 * SECOND)


@pytest.mark.slow
@pytest.mark.parametrize(("setting", "value"), [("strict", True), ("protect_data", False)])
def test_foreign_servers_are_forgotten_if_the_settings_change(setting: str, value: bool) -> None:
    scenario = protected(1)
    restart(scenario, SECOND_SERVER, foreign_disk())
    (replica,) = scenario.master(1).replicas.values()
    scenario.until(lambda: replica.foreign)
    setattr(scenario.master(1).config, setting, value)
    scenario.until(lambda: not replica.foreign, 2 * SECOND)


@pytest.mark.slow
def test_simulation_ends_with_a_foreign_server() -> None:
    calm = {"strict": False, "keeps_data": True, "enabled": [], "duration": SECOND, "again": True, "damage": 0}
    assert not SIMULATION.run(1, {**calm, "default_ending": ADDRESS_REUSED}).failure


# ---- Without protect-data


@pytest.mark.slow
def test_empty_replica_is_promoted_if_it_is_the_only_one() -> None:
    scenario = filled(1)
    scenario.kill(FIRST)
    restart(scenario, SECOND_SERVER, RedisDisk(scenario.world.address(FIRST)))
    scenario.until(lambda: scenario.world.leader() == SECOND_SERVER, 3 * SECOND)
    scenario.world.start(FIRST)
    scenario.until(lambda: not scenario.world.disagreement(), 5 * SECOND)


@pytest.mark.slow
@pytest.mark.parametrize("state", ["current", "loading", "long disconnected"])
def test_replica_with_data_outranks_an_empty_one_of_better_priority(state: str) -> None:
    scenario = filled(2)
    world = scenario.world
    if state == "long disconnected":
        send(scenario, THIRD_SERVER, "REPLICAOF", "10.0.0.99", 6379)
        scenario.server(THIRD_SERVER).denied = {b"SLAVEOF"}
        scenario.run_for(25 * SECOND)
        scenario.server(THIRD_SERVER).denied = set()
    scenario.kill(FIRST)
    restart(scenario, SECOND_SERVER, RedisDisk(world.address(FIRST)))
    scenario.server(SECOND_SERVER).priority = 1
    if state == "loading":
        world.options["loading"] = 10 * SECOND
        restart(scenario, THIRD_SERVER)
    scenario.until_switched(FIRST)
    assert b"ours" in world.redis_disks[SECOND_SERVER].data


@pytest.mark.slow
@pytest.mark.parametrize("master_returns", [False, True])
def test_empty_replica_that_starts_first_waits_for_twice_the_failover_timeout(master_returns: bool) -> None:
    scenario = Scenario(replicas=1, writers=0, down_after=2 * SECOND, failover_timeout=10 * SECOND)
    world = scenario.world
    send(scenario, FIRST, "SET", "ours", 1)
    for sid in world.servers:
        scenario.kill(sid)
    scenario.run_for(6 * SECOND)
    restart(scenario, SECOND_SERVER, RedisDisk(world.address(FIRST)))
    scenario.run_for(14 * SECOND)
    assert world.leader() == FIRST
    if master_returns:
        world.start(FIRST)
        scenario.until(lambda: b"ours" in world.redis_disks[SECOND_SERVER].data)
    else:
        scenario.until(lambda: world.leader() == SECOND_SERVER, 3500 * MILLISECOND)


def test_working_master_is_not_given_up_for_an_empty_replica() -> None:
    scenario = filled(1)
    scenario.world.options["sync_delay"] = 60 * SECOND
    restart(scenario, SECOND_SERVER, RedisDisk(scenario.world.address(FIRST)))
    scenario.run_for(SECOND)
    assert str(scenario.execute(1, "SENTINEL", "FAILOVER", "mymaster")).startswith("NOGOODSLAVE")


@pytest.mark.slow
def test_demoted_master_with_data_outranks_an_empty_replica_while_another_is_down() -> None:
    scenario = filled(2)
    scenario.kill(THIRD_SERVER)
    demote_into_a_cycle(scenario, keeps_data=True)
    scenario.until(lambda: b"ours" in scenario.world.redis_disks[SECOND_SERVER].data, 35 * SECOND)


@pytest.mark.slow
def test_returning_master_is_demoted_although_the_new_one_restarted_empty() -> None:
    scenario = filled(1)
    scenario.kill(FIRST)
    scenario.until_switched(FIRST)
    restart(scenario, SECOND_SERVER, RedisDisk(None))
    scenario.run_for(SECOND)
    scenario.world.start(FIRST)
    scenario.until(lambda: not scenario.world.disagreement(), 5 * SECOND)


@pytest.mark.slow
def test_replica_that_restarts_as_a_master_from_an_unknown_snapshot_is_demoted_in_time() -> None:
    scenario = filled(1)
    disk = RedisDisk(None)
    disk.data, disk.position = {b"old": b"1"}, ("f" * 40, 1 << 30)
    restart(scenario, SECOND_SERVER, disk)
    scenario.until(lambda: b"ours" in disk.data, 9500 * MILLISECOND)  # redis-sentinel needs 10 s or more.


@pytest.mark.slow
def test_replica_that_starts_before_its_master_does_not_wipe_the_later_writes() -> None:
    """The servers are stopped and started, replica first. redis-sentinel retries too late to lose them."""
    scenario = Scenario(replicas=1, think=SECOND, down_after=2 * SECOND, failover_timeout=60 * SECOND)
    world = scenario.world
    world.shut_down(SECOND_SERVER)
    send(scenario, FIRST, "SET", "later", 1)
    world.shut_down(FIRST)
    for sid in (SECOND_SERVER, FIRST):
        scenario.run_for(6 * SECOND)
        world.start(sid)
    scenario.until(lambda: not world.disagreement())
    assert b"later" in world.redis_disks[world.leader()].data


@pytest.mark.slow
def test_replica_that_was_cut_off_does_not_wipe_the_later_writes() -> None:
    """It is reachable again while the master restarts. redis-sentinel retries too late to lose them."""
    scenario = Scenario(replicas=1, think=SECOND, down_after=2 * SECOND, failover_timeout=60 * SECOND)
    world = scenario.world
    cut_off = world.machines[SECOND_SERVER]
    for sid in (FIRST, *world.sentinels):
        world.network.block(world.machines[sid], cut_off)
        world.network.block(cut_off, world.machines[sid])
    send(scenario, FIRST, "SET", "later", 1)
    scenario.run_for(11 * SECOND)  # The sentinels read the master's offset once per info-period.
    world.shut_down(FIRST)
    scenario.run_for(6 * SECOND)
    world.network.heal()
    scenario.run_for(15 * SECOND)
    world.start(FIRST)
    scenario.until(lambda: not world.disagreement())
    assert b"later" in world.redis_disks[world.leader()].data
