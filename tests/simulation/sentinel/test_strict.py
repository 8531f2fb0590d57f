"""``consistency strict`` on a virtual network: failovers that could stall or lose writes that WAIT confirmed."""

import pytest
from tests.simulation.sentinel.scenario import FIRST, Scenario

from quorate.sentinel.monitor.strict import FENCE_ADDRESS
from quorate.sentinel.monitor.switchover import FENCED
from quorate.simulation.engine.scheduler import MILLISECOND, SECOND


def lost(scenario: Scenario) -> list[bytes]:
    world = scenario.world
    return [
        key for writer in world.writers for key in writer.promised if key not in world.redis_disks[world.leader()].data
    ]


def wait_for_writes(scenario: Scenario, timeout: int = 15 * SECOND) -> None:
    """Run until WAIT acknowledges writes again."""
    promised = scenario.world.writers[0].promised
    before = len(promised)
    scenario.until(lambda: len(promised) > before + 10, timeout)


def start_failover(scenario: Scenario, sentinel: int) -> int:
    """Request a failover, and return the ID of the selected replica."""
    master = scenario.master(sentinel)
    assert scenario.monitor(sentinel).failover(master) == ""
    scenario.until(lambda: master.promoted)
    assert master.promoted is not None
    return int(master.promoted.address.ip.rpartition(".")[2])


def cut(scenario: Scenario, one: int, other: int) -> None:
    network, machines = scenario.world.network, scenario.world.machines
    network.block(machines[one], machines[other])
    network.block(machines[other], machines[one])


def test_failover_waits_for_a_replica_that_may_be_ahead() -> None:
    scenario = Scenario(strict=True)
    scenario.run_for(2 * SECOND)
    scenario.world.machines[FIRST + 1].pause(scenario.now + 8 * SECOND)
    scenario.kill(FIRST)
    scenario.run_for(5 * SECOND)
    assert scenario.world.leader() == FIRST
    assert "-failover-abort-no-good-slave" in {text.split()[0] for _, _, text in scenario.events}
    scenario.until(lambda: scenario.world.leader() != FIRST)


def test_failover_waits_for_a_long_disconnected_replica() -> None:
    """That replica could reconnect to the old master and acknowledge its writes."""
    scenario = Scenario(strict=True)
    scenario.kill(FIRST + 1)
    scenario.run_for(5 * SECOND)
    scenario.kill(FIRST)
    scenario.run_for(5 * SECOND)
    assert scenario.world.leader() == FIRST
    assert scenario.server(FIRST + 2).master == scenario.world.address(FIRST), "the replica was fenced needlessly"
    assert scenario.execute(1, "SENTINEL", "SET", "mymaster", "consistency", "default") == "OK"
    assert scenario.execute(1, "SENTINEL", "FAILOVER", "mymaster") == "OK"
    scenario.until(lambda: scenario.world.leader() == FIRST + 2, 5 * SECOND)


def test_fence_is_persisted() -> None:
    scenario = Scenario(strict=True)
    scenario.world.event_triggers["+selected-slave"] = lambda sid: scenario.world.scheduler.after(0, scenario.kill, sid)
    scenario.kill(FIRST)
    scenario.until(lambda: not scenario.world.event_triggers)
    assert scenario.world.address(FIRST) not in {
        scenario.world.redis_disks[sid].master for sid in (FIRST + 1, FIRST + 2)
    }


@pytest.mark.parametrize("step", ["+selected-slave", "+promoted-slave", "+slave-reconf-sent"])
def test_failover_completes_after_its_leader_dies(step: str) -> None:
    scenario = Scenario(strict=True)
    world = scenario.world
    world.event_triggers[step] = lambda sid: world.scheduler.after(0, scenario.kill, sid)
    scenario.kill(FIRST)
    scenario.until(lambda: not world.event_triggers)
    wait_for_writes(scenario)
    assert lost(scenario) == []


def test_replica_left_fenced_is_reattached() -> None:
    scenario = Scenario(strict=True)
    master = scenario.master(1)
    replica = next(iter(master.replicas.values()))
    assert replica.link.send(None, "SLAVEOF", "127.0.0.1", 1)
    scenario.until(lambda: scenario.world.disagreement())
    scenario.until(lambda: not scenario.world.disagreement(), 20 * SECOND)


def test_stale_hello_does_not_revoke_a_confirmation() -> None:
    scenario = Scenario(strict=True, replicas=1)
    for new in (FIRST + 1, FIRST):
        assert start_failover(scenario, 1) == new
        scenario.run_for(3 * SECOND)
    for sid in (2, 3):
        my_id = scenario.monitor(sid).config.my_id
        scenario.monitor(1).hello(f"10.0.0.{sid},26379,{my_id},0,mymaster,10.0.0.{FIRST},6379,0".encode())
    assert scenario.master(1).confirmed()


def test_replica_that_restarts_empty_is_not_promoted() -> None:
    scenario = Scenario(strict=True, keeps_data=False)
    replica = start_failover(scenario, 1)
    scenario.until(lambda: scenario.master(1).handover == FENCED)
    scenario.kill(replica)
    scenario.run_for(SECOND)
    scenario.world.start(replica)
    wait_for_writes(scenario)
    assert lost(scenario) == []


def test_replica_that_restarts_from_an_older_snapshot_is_not_promoted() -> None:
    """Redis stores the replication ID in its snapshot."""
    scenario = Scenario(strict=True, replicas=1)
    history = scenario.server(FIRST + 1).backlog
    saved = history.id, history.offset
    wait_for_writes(scenario)
    scenario.kill(FIRST)
    scenario.kill(FIRST + 1)
    scenario.world.start(FIRST + 1)
    scenario.server(FIRST + 1).backlog.replace(*saved)
    scenario.server(FIRST + 1).resumable = True
    scenario.run_for(5 * SECOND)
    assert scenario.world.leader() == FIRST


def test_restarted_replica_is_promoted_after_catching_up() -> None:
    scenario = Scenario(strict=True, replicas=1, sync_delay=500 * MILLISECOND)
    scenario.kill(FIRST + 1)
    scenario.world.start(FIRST + 1)
    scenario.run_for(3 * SECOND)
    scenario.kill(FIRST)
    scenario.until(lambda: scenario.world.leader() != FIRST, 2 * SECOND)
    assert lost(scenario) == []


def test_fenced_master_that_restarts_empty_is_replaced() -> None:
    scenario = Scenario(strict=True, keeps_data=False, think=100 * MILLISECOND)
    start_failover(scenario, 1)
    scenario.until(lambda: scenario.world.redis_disks[FIRST].master)
    scenario.kill(1)
    scenario.kill(FIRST)
    scenario.run_for(100 * MILLISECOND)
    scenario.world.start(FIRST)
    wait_for_writes(scenario, 40 * SECOND)
    assert lost(scenario) == []


def test_fenced_master_is_reinstated_if_all_servers_restart() -> None:
    """No replica can prove that it has all writes, and no server is a master."""
    scenario = Scenario(strict=True, think=100 * MILLISECOND)
    start_failover(scenario, 1)
    scenario.until(lambda: scenario.world.redis_disks[FIRST].master)
    for sid in (1, *scenario.world.servers):
        scenario.kill(sid)
    for sid in scenario.world.servers:
        scenario.world.start(sid)
    wait_for_writes(scenario, 60 * SECOND)
    assert (scenario.world.leader(), lost(scenario)) == (FIRST, [])


def test_restarted_sentinels_replace_a_dead_master() -> None:
    scenario = Scenario(strict=True)
    for sid in (1, 2, 3, FIRST):
        scenario.kill(sid)
    for sid in (1, 2, 3):
        scenario.world.start(sid)
    wait_for_writes(scenario)
    assert lost(scenario) == []


@pytest.mark.parametrize("seed", range(1, 5))
def test_branch_with_a_replica_wins(seed: int) -> None:
    """A promotion whose reply the leader never receives creates one branch. The reinstated master creates the other."""
    scenario = Scenario(seed, strict=True, residents=True)
    following = min((1, 2, 3), key=lambda sid: scenario.monitor(sid)._machines[scenario.master(sid)]._election._rank())
    leader = 2 if following == 1 else 1
    replica = start_failover(scenario, leader)
    scenario.until(lambda: scenario.server(replica).master is None)
    cut(scenario, leader, replica)
    scenario.until(lambda: scenario.server(FIRST).master is None)
    cut(scenario, following, FIRST)
    wait_for_writes(scenario)
    scenario.kill(FIRST)
    scenario.until(lambda: scenario.world.leader() != FIRST)
    assert lost(scenario) == []


def fail_over_with_full_disks(scenario: Scenario, patch: pytest.MonkeyPatch, leader: bool, others: int) -> None:
    """Kill the master. After the election, saves fail on the leader (if ``leader``) and on ``others`` peers."""
    world = scenario.world

    def fill(elected: int) -> None:
        for sid in [elected] * leader + [sid for sid in world.sentinels if sid != elected][:others]:
            patch.setattr(
                scenario.monitor(sid).persistence, "_write", lambda done: world.scheduler.after(0, done, "disk full")
            )

    world.event_triggers["+selected-slave"] = fill
    scenario.kill(FIRST)
    scenario.until(lambda: all(scenario.master(sid).config_epoch for sid in world.sentinels), 2 * SECOND)


@pytest.mark.parametrize(("sentinels", "leader", "others"), [(3, False, 2), (3, True, 1), (1, True, 0)])
def test_new_master_gets_no_replica_until_a_majority_has_saved_it(
    sentinels: int, leader: bool, others: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    scenario = Scenario(strict=True, sentinels=sentinels, quorum=sentinels // 2 + 1)
    fail_over_with_full_disks(scenario, monkeypatch, leader, others)
    # This exceeds the failover-timeout, after which every sentinel reconfigures replicas.
    scenario.run_for(20 * SECOND)
    assert {scenario.server(sid).master for sid in (FIRST + 1, FIRST + 2)} == {
        None,
        (FENCE_ADDRESS.host, FENCE_ADDRESS.port),
    }
    monkeypatch.undo()
    wait_for_writes(scenario)
    assert lost(scenario) == []


def test_leader_that_cannot_save_still_announces_the_new_master(monkeypatch: pytest.MonkeyPatch) -> None:
    scenario = Scenario(strict=True)
    fail_over_with_full_disks(scenario, monkeypatch, leader=True, others=0)
    wait_for_writes(scenario, 3 * SECOND)
    assert lost(scenario) == []


def test_single_sentinel_reconfigures_replicas_right_after_saving() -> None:
    scenario = Scenario(strict=True, sentinels=1, quorum=1, disk_latency=30 * MILLISECOND)
    scenario.kill(FIRST)
    scenario.until(lambda: "+slave-reconf-sent" in scenario.event_names(1))
    promoted_at = next(at for at, _, text in scenario.events if text.startswith("+promoted-slave"))
    assert scenario.now - promoted_at < 900 * MILLISECOND
    saved = scenario.world.disks[1].disks[0].read("sentinel.conf").decode()
    assert f"sentinel monitor mymaster 10.0.0.{scenario.world.leader()} " in saved


DISK_FULL = "ERR Rewriting config file: No space left on device"


@pytest.mark.parametrize("denied", [set(), {b"CLIENT|KILL"}], ids=["in the transaction", "alone"])
def test_unsaved_fence_does_not_count(denied: set[bytes], caplog: pytest.LogCaptureFixture) -> None:
    scenario = Scenario(strict=True)
    replica = scenario.server(FIRST + 1)
    replica.rewrite_error, replica.denied = DISK_FULL, denied
    scenario.kill(FIRST)
    scenario.run_for(5 * SECOND)
    assert scenario.world.leader() == FIRST
    assert f"writes: 10.0.0.{FIRST + 1}:6379 cannot save its fence ({DISK_FULL})" in caplog.text
    scenario.until(lambda: replica.master == scenario.world.address(FIRST), SECOND)
    replica.rewrite_error = ""
    wait_for_writes(scenario)
    assert lost(scenario) == []


@pytest.mark.parametrize("denied", [set(), {b"CLIENT|PAUSE"}], ids=["paused", "demoted first"])
def test_master_that_cannot_save_its_fence_stays_master(denied: set[bytes], caplog: pytest.LogCaptureFixture) -> None:
    scenario = Scenario(strict=True)
    scenario.server(FIRST).rewrite_error, scenario.server(FIRST).denied = DISK_FULL, denied
    start_failover(scenario, 1)
    scenario.until(lambda: not scenario.master(1).failover_state)
    wait_for_writes(scenario, 3 * SECOND)
    assert (scenario.world.leader(), lost(scenario)) == (FIRST, [])
    assert f"stays the master of mymaster: it cannot save its fence ({DISK_FULL})" in caplog.text


@pytest.mark.parametrize("error", [DISK_FULL, ""])
def test_fence_is_retried_if_its_reply_is_lost(error: str) -> None:
    scenario = Scenario(strict=True)
    scenario.server(FIRST).rewrite_error = error
    start_failover(scenario, 1)
    scenario.until(lambda: scenario.server(FIRST).master)
    scenario.master(1).link.drop()
    scenario.until(lambda: not scenario.master(1).failover_state)
    wait_for_writes(scenario, 3 * SECOND)
    assert (scenario.world.leader() == FIRST) == bool(error)


@pytest.mark.parametrize("planned", [False, True])
@pytest.mark.parametrize(
    "error",
    [
        "ERR The server is running without a config file",
        "ERR Rewriting config file: Permission denied",
        "ERR Rewriting config file: Read-only file system",
        "ERR Rewriting config file: Device or resource busy",
        "NOPERM",
    ],
)
def test_servers_that_can_never_save_fail_over_with_a_warning(
    error: str, planned: bool, caplog: pytest.LogCaptureFixture
) -> None:
    scenario = Scenario(strict=True)
    for sid in scenario.world.servers:
        if error == "NOPERM":
            scenario.server(sid).denied = {b"CONFIG"}
        else:
            scenario.server(sid).rewrite_error = error
    if planned:
        start_failover(scenario, 1)
    else:
        scenario.kill(FIRST)
    scenario.until(lambda: scenario.world.leader() != FIRST, 2 * SECOND)
    wait_for_writes(scenario)
    assert f"10.0.0.{FIRST if planned else FIRST + 1}:6379 cannot save its role ({error}" in caplog.text


def test_manual_promotion_does_not_bypass_the_handover() -> None:
    """The leader cannot reach the old master, which keeps accepting writes."""
    scenario = Scenario(strict=True)
    cut(scenario, 1, FIRST)
    start_failover(scenario, 1)
    master = scenario.master(1)
    assert master.promoted is not None
    assert master.promoted.link.send(None, "REPLICAOF", "NO", "ONE")
    scenario.monitor(1).heartbeat.request_info(master.promoted)
    scenario.until(lambda: master.config_epoch or not master.failover_state)
    assert "+promoted-slave" not in scenario.event_names(1)
