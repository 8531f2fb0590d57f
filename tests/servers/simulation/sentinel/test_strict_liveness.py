"""Strict mode in ordinary operations: long loads, stalls and rolling restarts. What cannot go on must be reported."""

from itertools import permutations

import pytest
from tests.servers.simulation.sentinel.scenario import FIRST, Scenario
from tests.servers.simulation.sentinel.test_health import until_all_say
from tests.servers.simulation.sentinel.test_strict import Strict

from lab.simulation.sentinel.world import MASTER
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.sentinel.monitor.monitor import NOT_SAVED
from quorate.servers.sentinel.protocol.resp import ReplyError

pytestmark = pytest.mark.slow

LIGHT = {"think": 100 * MILLISECOND, "down_after": 2 * SECOND}
SECOND_SERVER, LAST = FIRST + 1, FIRST + 2


def until_recovered(scenario: Strict) -> None:
    world = scenario.world

    def recovered() -> bool:
        running = {server.run_id for server in world.running_servers().values()}
        return {member.runid for member in scenario.in_sync().members} == running and not world.disagreement()

    scenario.until(recovered, 20 * SECOND)
    scenario.assert_nothing_lost()


def block(scenario: Scenario, one: int, *others: int) -> None:
    machines = scenario.world.machines
    for other in others:
        scenario.world.network.block(machines[one], machines[other])
        scenario.world.network.block(machines[other], machines[one])


# ---- Loads


def begin_load(scenario: Strict, sid: int = LAST) -> None:
    """Restart a replica empty. Its load lasts until ``slow`` is reset."""
    scenario.world.redis_disks[sid].slow = True
    scenario.restart(sid)
    scenario.until(lambda: scenario.server(sid).loading)


@pytest.mark.parametrize("leader_dies", [False, True])
def test_failover_does_not_wait_for_a_replica_that_loads(leader_dies: bool) -> None:
    scenario = Strict(1, **LIGHT)
    begin_load(scenario)
    scenario.run_for(SECOND)
    until_all_say(scenario, "")
    leader = scenario.leading()
    for sid in (FIRST, leader) if leader_dies else (FIRST,):
        scenario.kill(sid)
    scenario.until(lambda: scenario.world.leader() == SECOND_SERVER, 2 * SECOND + 100 * MILLISECOND)
    scenario.world.redis_disks[LAST].slow = False
    for sid in (FIRST, leader):
        scenario.world.start(sid)
    until_recovered(scenario)
    assert not scenario.server(LAST).paused


def test_replica_that_finishes_its_load_after_the_failover_confirms_nothing_for_the_old_master() -> None:
    scenario = Strict(1, residents=True, **LIGHT)
    begin_load(scenario)
    scenario.run_for(SECOND)
    block(scenario, FIRST, *scenario.world.sentinels)
    scenario.until(lambda: scenario.world.leader() == SECOND_SERVER)
    block(scenario, LAST, *scenario.world.sentinels)
    scenario.world.redis_disks[LAST].slow = False
    scenario.run_for(3 * SECOND)
    link = scenario.server(LAST).link
    assert link is not None
    assert (link.up, scenario.server(LAST).master) == (True, scenario.world.address(FIRST))
    scenario.world.network.heal()
    until_recovered(scenario)


def test_failover_waits_for_a_load_that_may_have_the_only_copy_and_says_so() -> None:
    scenario = Strict(1, **LIGHT)
    block(scenario, SECOND_SERVER, FIRST)
    scenario.wait_for_writes()
    begin_load(scenario)
    scenario.run_for(SECOND)
    scenario.kill(FIRST)
    scenario.until_refused("is loading its data; the sentinels try again when it has finished")
    until_all_say(scenario, "no-replica", "10.0.0.13:6379 is loading its data")
    scenario.world.redis_disks[LAST].slow = False
    scenario.until(lambda: scenario.world.leader() != FIRST, 2 * SECOND)
    scenario.world.network.heal()
    scenario.world.start(FIRST)
    until_recovered(scenario)


def test_absent_replica_does_not_block_the_leader_while_another_one_lags() -> None:
    """The leader must attach the restarted server, although no replica has reached the absent one's ceiling."""
    scenario = Strict(1, replicas=3, link_timeout=3 * SECOND, **LIGHT)
    scenario.kill(FIRST + 3)
    scenario.until_set(FIRST, SECOND_SERVER, LAST)
    block(scenario, SECOND_SERVER, FIRST)
    scenario.world.machines[LAST].pause(scenario.now + 60 * SECOND)
    scenario.run_for(3 * SECOND)
    scenario.world.start(FIRST + 3)
    scenario.until_set(FIRST, SECOND_SERVER, FIRST + 3)
    scenario.assert_nothing_lost()
    scenario.until_reported("10.0.0.12:6379 does not connect to the master")


def test_server_that_delays_the_first_set_is_reported() -> None:
    scenario = Strict(1, **LIGHT)
    scenario.wipe_sentinels()
    for sid in scenario.world.servers:
        scenario.world.options["loading"] = 60 * SECOND if sid == LAST else 0
        scenario.restart(sid)
    until_all_say(scenario, "no-set", "is loading its data, and there is no in-sync set yet")


def test_commit_that_waits_for_the_disks_is_reported() -> None:
    scenario = Strict(1, **LIGHT)
    for sid in scenario.followers():
        scenario.world.disks[sid].slow(100_000)
    scenario.kill(LAST)
    scenario.until(lambda: any("do not commit" in text for text in scenario.texts("-strict-error")), 10 * SECOND)


def test_save_that_does_not_end_fails(caplog: pytest.LogCaptureFixture) -> None:
    scenario = Strict(1, **LIGHT)
    sid = scenario.followers()[0]
    scenario.world.disks[sid].slow(1_000_000)
    replies: list[ReplyError | None] = []
    scenario.monitor(sid).flush_config(replies.append)
    scenario.until(lambda: replies, 11 * SECOND)
    assert replies == [NOT_SAVED]
    assert "the disk has not responded" in caplog.text


def test_failover_is_announced_although_the_leaders_disk_hangs() -> None:
    scenario = Strict(1, **LIGHT)
    scenario.world.disks[scenario.leading()].slow(1_000_000)
    scenario.kill(FIRST)
    scenario.until(lambda: len(scenario.texts("+switch-master")) == 3, 15 * SECOND)
    scenario.assert_nothing_lost()


# ---- Stalls


def stall(scenario: Strict) -> None:
    """Stall a replica until it has left the set, and has missed several times the configured backlog."""
    scenario.server(FIRST).settings[b"client-output-buffer-limit"] = b"normal 0 0 0 slave 1000000 0 0"
    scenario.server(FIRST).settings[b"repl-timeout"] = b"60"
    for connection in [one for one in scenario.server(FIRST).sessions if one.user == b"quorate-sentinel"]:
        connection.close()  # The leader reads the limits when it connects.
    scenario.run_for(SECOND)
    scenario.world.machines[LAST].pause(scenario.now + 20 * SECOND)
    scenario.until_set(FIRST, SECOND_SERVER)


@pytest.mark.parametrize("leader_dies", [False, True])
def test_stalled_replica_needs_no_full_sync(leader_dies: bool) -> None:
    scenario = Strict(1, backlog=1000, link_timeout=60 * SECOND, **LIGHT)
    master, leader = scenario.server(FIRST), scenario.leading()
    before = master.full_syncs
    stall(scenario)
    if leader_dies:
        scenario.kill(leader)
        scenario.run_for(SECOND)
        scenario.world.start(leader)
    until_recovered(scenario)
    assert master.full_syncs == before
    scenario.world.writers[0].stop()
    scenario.until(lambda: master.backlog.capacity < 4000, 30 * SECOND)


def test_backlog_grows_for_a_replica_that_stalls_as_soon_as_it_has_a_link() -> None:
    scenario = Strict(1, **LIGHT)
    scenario.restart(LAST)
    scenario.until(lambda: (link := scenario.server(LAST).link) and link.up)
    scenario.world.machines[LAST].pause(scenario.now + 20 * SECOND)
    scenario.until(lambda: scenario.server(FIRST).backlog.capacity > scenario.world.options["backlog"], 2 * SECOND)


def test_backlog_returns_to_the_size_that_the_operator_has_set_last() -> None:
    scenario = Strict(1, backlog=10_000, link_timeout=60 * SECOND, **LIGHT)
    master = scenario.server(FIRST)
    stall(scenario)
    assert master.backlog.capacity == 1_000_000
    scenario.world.send(FIRST, "CONFIG", "SET", "repl-backlog-size", 20_000)
    scenario.run_for(SECOND)
    assert scenario.execute(scenario.leading(), "SENTINEL", "FAILOVER", MASTER) == "OK"
    scenario.until(lambda: scenario.world.leader() != FIRST)
    scenario.run_for(SECOND)
    assert master.backlog.capacity == 20_000


def test_backlog_does_not_grow_for_a_replica_that_has_crashed() -> None:
    scenario = Strict(1, **LIGHT)
    scenario.kill(LAST)
    scenario.run_for(3 * SECOND)
    assert scenario.server(FIRST).backlog.capacity == scenario.world.options["backlog"]


# ---- Rolling restarts


def restart_in_turn(scenario: Strict, order: tuple[int, ...], snapshots: bool = True) -> None:
    """Restart each server as soon as the previous one listens. A restart takes 30 ms."""
    for sid in order:
        if snapshots:
            scenario.world.shut_down(sid)
        scenario.kill(sid)
        scenario.run_for(30 * MILLISECOND)
        scenario.world.start(sid)


@pytest.mark.parametrize("order", list(permutations((FIRST, SECOND_SERVER, LAST))), ids=str)
def test_rolling_restart_from_snapshots_needs_no_operator(order: tuple[int, ...]) -> None:
    scenario = Strict(1, think=50 * MILLISECOND, down_after=30 * SECOND, sync_delay=5 * SECOND)
    for _ in range(2):  # The second time, the files no longer name the master.
        restart_in_turn(scenario, order)
        until_recovered(scenario)


def test_rolling_restart_from_append_only_files_waits_for_the_operator_and_says_so() -> None:
    scenario = Strict(1, sync_delay=5 * SECOND, **LIGHT)
    restart_in_turn(scenario, (LAST, SECOND_SERVER, FIRST), snapshots=False)
    until_all_say(scenario, "no-replica", "no replica has all acknowledged writes; SENTINEL RECOVER")


def test_master_that_restarts_from_an_older_snapshot_is_not_trusted() -> None:
    scenario = Strict(1, **LIGHT)
    scenario.run_for(2 * SECOND)
    for sid in (LAST, SECOND_SERVER):
        scenario.kill(sid)
    scenario.run_for(100 * MILLISECOND)
    scenario.restart(FIRST, age=2)
    scenario.until_refused("no replica has all acknowledged writes")


def test_snapshots_prove_nothing_if_no_leader_has_seen_the_servers_stop() -> None:
    scenario = Strict(1, **LIGHT)
    for sid in scenario.world.servers:
        scenario.world.shut_down(sid)
    for sid in scenario.world.servers:
        scenario.world.start(sid)
    until_all_say(scenario, "no-replica", "has lost its data; SENTINEL RECOVER")
