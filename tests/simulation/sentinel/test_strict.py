"""``consistency strict`` on a virtual network: single ways in which a failover could lose what WAIT promised, or never end."""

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


def goes_on(scenario: Scenario, patience: int = 15 * SECOND) -> None:
    """Until WAIT promises writes again."""
    promised = scenario.world.writers[0].promised
    before = len(promised)
    scenario.until(lambda: len(promised) > before + 10, patience)


def chosen(scenario: Scenario, sentinel: int) -> int:
    """Ask for a failover. The server that is chosen."""
    master = scenario.master(sentinel)
    assert scenario.monitor(sentinel).failover(master) == ""
    scenario.until(lambda: master.promoted)
    assert master.promoted is not None
    return int(master.promoted.address.ip.rpartition(".")[2])


def cut(scenario: Scenario, one: int, other: int) -> None:
    network, machines = scenario.world.network, scenario.world.machines
    network.block(machines[one], machines[other])
    network.block(machines[other], machines[one])


def test_strict_waits_for_a_replica_that_may_hold_more() -> None:
    scenario = Scenario(strict=True)
    scenario.run_until(2 * SECOND)
    scenario.world.machines[FIRST + 1].pause(scenario.now + 8 * SECOND)
    scenario.kill(FIRST)
    scenario.run_until(5 * SECOND)
    assert scenario.world.leader() == FIRST
    assert "-failover-abort-no-good-slave" in {text.split()[0] for _, _, text in scenario.events}
    scenario.until(lambda: scenario.world.leader() != FIRST)


def test_strict_waits_for_a_replica_that_left_long_ago() -> None:
    """It could come back to the old master, and acknowledge its writes."""
    scenario = Scenario(strict=True)
    scenario.kill(FIRST + 1)
    scenario.run_until(5 * SECOND)
    scenario.kill(FIRST)
    scenario.run_until(5 * SECOND)
    assert scenario.world.leader() == FIRST
    assert scenario.server(FIRST + 2).master == scenario.world.address(FIRST), "fenced for nothing"
    assert scenario.ask(1, "SENTINEL", "SET", "mymaster", "consistency", "default") == "OK"
    assert scenario.ask(1, "SENTINEL", "FAILOVER", "mymaster") == "OK"
    scenario.until(lambda: scenario.world.leader() == FIRST + 2, 5 * SECOND)


def test_a_fence_outlives_a_restart() -> None:
    scenario = Scenario(strict=True)
    scenario.world.event_triggers["+selected-slave"] = lambda sid: scenario.world.scheduler.after(0, scenario.kill, sid)
    scenario.kill(FIRST)
    scenario.until(lambda: not scenario.world.event_triggers)
    assert scenario.world.address(FIRST) not in {
        scenario.world.redis_disks[sid].master for sid in (FIRST + 1, FIRST + 2)
    }


@pytest.mark.parametrize("step", ["+selected-slave", "+promoted-slave", "+slave-reconf-sent"])
def test_strict_goes_on_when_its_leader_dies_and_the_master_stays_dead(step: str) -> None:
    scenario = Scenario(strict=True)
    world = scenario.world
    world.event_triggers[step] = lambda sid: world.scheduler.after(0, scenario.kill, sid)
    scenario.kill(FIRST)
    scenario.until(lambda: not world.event_triggers)
    goes_on(scenario)
    assert lost(scenario) == []


def test_a_replica_that_was_left_fenced_gets_its_master_back() -> None:
    scenario = Scenario(strict=True)
    master = scenario.master(1)
    replica = next(iter(master.replicas.values()))
    assert replica.link.send(None, "SLAVEOF", "127.0.0.1", 1)
    scenario.until(lambda: scenario.world.disagreement())
    scenario.until(lambda: not scenario.world.disagreement(), 20 * SECOND)


def test_a_late_hello_does_not_take_a_confirmation_back() -> None:
    scenario = Scenario(strict=True, replicas=1)
    for new in (FIRST + 1, FIRST):
        assert chosen(scenario, 1) == new
        scenario.run_until(3 * SECOND)
    for sid in (2, 3):
        my_id = scenario.monitor(sid).config.my_id
        scenario.monitor(1).hello(f"10.0.0.{sid},26379,{my_id},0,mymaster,10.0.0.{FIRST},6379,0".encode())
    assert scenario.master(1).confirmed()


def test_a_replica_that_restarts_empty_is_not_promoted() -> None:
    scenario = Scenario(strict=True, keeps_data=False)
    replica = chosen(scenario, 1)
    scenario.until(lambda: scenario.master(1).handover == FENCED)
    scenario.kill(replica)
    scenario.run_until(SECOND)
    scenario.world.start(replica)
    goes_on(scenario)
    assert lost(scenario) == []


def test_a_replica_that_restarts_from_an_older_snapshot_is_not_promoted() -> None:
    """Redis keeps the replication id in a snapshot."""
    scenario = Scenario(strict=True, replicas=1)
    history = scenario.server(FIRST + 1).backlog
    saved = history.id, history.offset
    goes_on(scenario)
    scenario.kill(FIRST)
    scenario.kill(FIRST + 1)
    scenario.world.start(FIRST + 1)
    scenario.server(FIRST + 1).backlog.replace(*saved)
    scenario.server(FIRST + 1).resumable = True
    scenario.run_until(5 * SECOND)
    assert scenario.world.leader() == FIRST


def test_a_replica_that_has_restarted_and_caught_up_is_promoted() -> None:
    scenario = Scenario(strict=True, replicas=1, sync_delay=500 * MILLISECOND)
    scenario.kill(FIRST + 1)
    scenario.world.start(FIRST + 1)
    scenario.run_until(3 * SECOND)
    scenario.kill(FIRST)
    scenario.until(lambda: scenario.world.leader() != FIRST, 2 * SECOND)
    assert lost(scenario) == []


def test_a_fenced_master_that_restarts_empty_gives_way_to_a_replica() -> None:
    scenario = Scenario(strict=True, keeps_data=False, think=100 * MILLISECOND)
    chosen(scenario, 1)
    scenario.until(lambda: scenario.world.redis_disks[FIRST].master)
    scenario.kill(1)
    scenario.kill(FIRST)
    scenario.run_until(100 * MILLISECOND)
    scenario.world.start(FIRST)
    goes_on(scenario, 40 * SECOND)
    assert lost(scenario) == []


def test_a_fenced_master_is_reinstated_if_all_servers_restart() -> None:
    """No replica can show that it has everything, and no server is a master."""
    scenario = Scenario(strict=True, think=100 * MILLISECOND)
    chosen(scenario, 1)
    scenario.until(lambda: scenario.world.redis_disks[FIRST].master)
    for sid in (1, *scenario.world.servers):
        scenario.kill(sid)
    for sid in scenario.world.servers:
        scenario.world.start(sid)
    goes_on(scenario, 60 * SECOND)
    assert (scenario.world.leader(), lost(scenario)) == (FIRST, [])


def test_sentinels_that_restart_while_the_master_is_dead_replace_it() -> None:
    scenario = Scenario(strict=True)
    for sid in (1, 2, 3, FIRST):
        scenario.kill(sid)
    for sid in (1, 2, 3):
        scenario.world.start(sid)
    goes_on(scenario)
    assert lost(scenario) == []


@pytest.mark.parametrize("seed", range(1, 5))
def test_of_two_branches_the_one_with_a_follower_wins(seed: int) -> None:
    """A promotion that its leader never heard of makes one branch. The old master makes the other when it is taken back."""
    scenario = Scenario(seed, strict=True, residents=True)
    following = min((1, 2, 3), key=lambda sid: scenario.monitor(sid)._machines[scenario.master(sid)]._election._rank())
    leader = 2 if following == 1 else 1
    replica = chosen(scenario, leader)
    scenario.until(lambda: scenario.server(replica).master is None)
    cut(scenario, leader, replica)
    scenario.until(lambda: scenario.server(FIRST).master is None)
    cut(scenario, following, FIRST)
    goes_on(scenario)
    scenario.kill(FIRST)
    scenario.until(lambda: scenario.world.leader() != FIRST)
    assert lost(scenario) == []


def fail_over_with_full_disks(scenario: Scenario, patch: pytest.MonkeyPatch, leader: bool, others: int) -> None:
    """The master dies. After the election, the saves of the ``leader`` and of so many ``others`` fail."""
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
def test_the_new_master_gets_no_replica_until_a_majority_has_saved_it(
    sentinels: int, leader: bool, others: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    scenario = Scenario(strict=True, sentinels=sentinels, quorum=sentinels // 2 + 1)
    fail_over_with_full_disks(scenario, monkeypatch, leader, others)
    scenario.run_until(20 * SECOND)  # beyond the failover-timeout, when every sentinel repairs replicas
    assert {scenario.server(sid).master for sid in (FIRST + 1, FIRST + 2)} == {
        None,
        (FENCE_ADDRESS.host, FENCE_ADDRESS.port),
    }
    monkeypatch.undo()
    goes_on(scenario)
    assert lost(scenario) == []


def test_a_leader_that_cannot_save_still_tells_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    scenario = Scenario(strict=True)
    fail_over_with_full_disks(scenario, monkeypatch, leader=True, others=0)
    goes_on(scenario, 3 * SECOND)
    assert lost(scenario) == []


def test_a_single_sentinel_points_the_replicas_right_after_its_save() -> None:
    scenario = Scenario(strict=True, sentinels=1, quorum=1, disk_latency=30 * MILLISECOND)
    scenario.kill(FIRST)
    scenario.until(lambda: "+slave-reconf-sent" in scenario.told(1))
    promoted_at = next(at for at, _, text in scenario.events if text.startswith("+promoted-slave"))
    assert scenario.now - promoted_at < 900 * MILLISECOND
    saved = scenario.world.disks[1].disks[0].read("sentinel.conf").decode()
    assert f"sentinel monitor mymaster 10.0.0.{scenario.world.leader()} " in saved


DISK_FULL = "ERR Rewriting config file: No space left on device"


@pytest.mark.parametrize("denied", [set(), {b"CLIENT|KILL"}], ids=["in the transaction", "alone"])
def test_a_fence_that_could_not_be_written_does_not_count(denied: set[bytes], caplog: pytest.LogCaptureFixture) -> None:
    scenario = Scenario(strict=True)
    replica = scenario.server(FIRST + 1)
    replica.rewrite_error, replica.denied = DISK_FULL, denied
    scenario.kill(FIRST)
    scenario.run_until(5 * SECOND)
    assert scenario.world.leader() == FIRST
    assert f"writes: 10.0.0.{FIRST + 1}:6379 cannot save its fence ({DISK_FULL})" in caplog.text
    scenario.until(lambda: replica.master == scenario.world.address(FIRST), SECOND)
    replica.rewrite_error = ""
    goes_on(scenario)
    assert lost(scenario) == []


@pytest.mark.parametrize("denied", [set(), {b"CLIENT|PAUSE"}], ids=["paused", "demoted first"])
def test_a_master_that_could_not_write_its_fence_stays(denied: set[bytes], caplog: pytest.LogCaptureFixture) -> None:
    scenario = Scenario(strict=True)
    scenario.server(FIRST).rewrite_error, scenario.server(FIRST).denied = DISK_FULL, denied
    chosen(scenario, 1)
    scenario.until(lambda: not scenario.master(1).failover_state)
    goes_on(scenario, 3 * SECOND)
    assert (scenario.world.leader(), lost(scenario)) == (FIRST, [])
    assert f"stays the master of mymaster: it cannot save its fence ({DISK_FULL})" in caplog.text


@pytest.mark.parametrize("error", [DISK_FULL, ""])
def test_a_master_is_asked_again_if_its_answer_about_the_fence_is_lost(error: str) -> None:
    scenario = Scenario(strict=True)
    scenario.server(FIRST).rewrite_error = error
    chosen(scenario, 1)
    scenario.until(lambda: scenario.server(FIRST).master)
    scenario.master(1).link.drop()
    scenario.until(lambda: not scenario.master(1).failover_state)
    goes_on(scenario, 3 * SECOND)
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
def test_servers_that_never_save_are_failed_over_with_a_warning(
    error: str, planned: bool, caplog: pytest.LogCaptureFixture
) -> None:
    scenario = Scenario(strict=True)
    for sid in scenario.world.servers:
        if error == "NOPERM":
            scenario.server(sid).denied = {b"CONFIG"}
        else:
            scenario.server(sid).rewrite_error = error
    if planned:
        chosen(scenario, 1)
    else:
        scenario.kill(FIRST)
    scenario.until(lambda: scenario.world.leader() != FIRST, 2 * SECOND)
    goes_on(scenario)
    assert f"10.0.0.{FIRST if planned else FIRST + 1}:6379 cannot save its role ({error}" in caplog.text


def test_an_operators_promotion_does_not_replace_the_handover() -> None:
    """The leader cannot reach the old master, which goes on taking writes."""
    scenario = Scenario(strict=True)
    cut(scenario, 1, FIRST)
    chosen(scenario, 1)
    master = scenario.master(1)
    assert master.promoted is not None
    assert master.promoted.link.send(None, "REPLICAOF", "NO", "ONE")
    scenario.monitor(1).heartbeat.request_info(master.promoted)
    scenario.until(lambda: master.config_epoch or not master.failover_state)
    assert "+promoted-slave" not in scenario.told(1)
