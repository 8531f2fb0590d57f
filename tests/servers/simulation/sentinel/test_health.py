"""Every sentinel says whether a failover is possible, and why not."""

from collections.abc import Callable

import pytest
from tests.servers.simulation.sentinel.scenario import FIRST, Scenario
from tests.servers.simulation.sentinel.test_data_guard import foreign_disk, restart
from tests.servers.simulation.sentinel.test_forced_failover import send
from tests.servers.simulation.sentinel.test_strict import Strict

from lab.simulation.sentinel import options
from lab.simulation.sentinel.acl import User
from lab.simulation.sentinel.persistence import OPEN_USERS
from lab.simulation.sentinel.run import SIMULATION
from lab.simulation.sentinel.world import MASTER
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import StorageError
from quorate.servers.sentinel.protocol.master_health import MasterHealth, parse_health
from quorate.servers.sentinel.protocol.resp import ReplyError

pytestmark = pytest.mark.slow

LIGHT = {"think": 200 * MILLISECOND, "down_after": SECOND}
QUORUM_OK = "OK 3 usable Sentinels. Quorum and failover authorization can be reached"


def assessments(scenario: Scenario) -> list[MasterHealth]:
    running = [sid for sid in scenario.world.sentinels if scenario.world.monitor(sid)]
    return [scenario.monitor(sid).health(scenario.master(sid)) for sid in running]


def until_all_say(scenario: Scenario, cause: str, text: str = "") -> None:
    """Run until each sentinel reports a blocker that contains ``text``, or none if ``cause`` is empty."""
    for _ in range(400):
        blockers = [one.blocker or ("", "") for one in assessments(scenario)]
        if all(found == cause and text in reason for found, reason in blockers):
            return
        scenario.run_for(100 * MILLISECOND)
    raise AssertionError(blockers)


def master_line(scenario: Scenario, sid: int) -> str:
    text = scenario.execute(sid, "INFO", "sentinel")
    assert isinstance(text, bytes)
    return text.decode().splitlines()[-1]


def test_lost_state_fails_every_check_until_recover() -> None:
    scenario = Strict(1, **LIGHT)
    until_all_say(scenario, "")
    servers = [f"10.0.0.{sid}:6379" for sid in scenario.world.servers]
    for sid in scenario.world.sentinels:
        (health,) = parse_health(scenario.execute(sid, "SENTINEL", "HEALTH"))
        assert (health.in_sync[0], sorted(health.in_sync), health.problems()) == (servers[0], servers, [])
        assert scenario.execute(sid, "SENTINEL", "CKQUORUM", MASTER) == (
            f"{QUORUM_OK}. In-sync set: {' '.join(health.in_sync)}"
        )
        assert master_line(scenario, sid) == (
            f"master0:name={MASTER},status=ok,address={servers[0]},slaves=2,sentinels=3,"
            f"in_sync={';'.join(health.in_sync)}"
        )
    scenario.wipe_sentinels()
    until_all_say(scenario, "no-leader", "the voters have no leader")
    until_all_say(scenario, "no-set", "SENTINEL RECOVER")
    for sid in scenario.world.sentinels:
        reply = scenario.execute(sid, "SENTINEL", "CKQUORUM", MASTER)
        assert isinstance(reply, ReplyError)
        assert reply.startswith("NOFAILOVER 3 usable Sentinels. No failover is possible: there is no in-sync set")
        assert ",status=nofailover," in master_line(scenario, sid)
    scenario.recover(scenario.leading(), FIRST)
    until_all_say(scenario, "")


def replicas_die(scenario: Strict) -> None:
    for sid in scenario.world.servers[1:]:
        scenario.kill(sid)


def replicas_are_not_set_up(scenario: Strict) -> None:
    for sid in scenario.world.servers[1:]:
        scenario.world.redis_disks[sid].users[b"default"] = User(OPEN_USERS["default"])
        scenario.restart(sid)


def master_is_taken(scenario: Strict) -> None:
    scenario.claim_for_another_group(FIRST)


def all_servers_restart_empty(scenario: Strict) -> None:
    for sid in scenario.world.servers:
        scenario.restart(sid)


def majority_dies(scenario: Strict) -> None:
    for sid in scenario.followers():
        scenario.kill(sid)


def followers_are_paused(scenario: Strict) -> None:
    """The pause is too short for an election, but exceeds this tilt-trigger."""
    for sid in scenario.followers():
        scenario.monitor(sid).parameters.tilt_trigger = 150
        scenario.world.machines[sid].pause(scenario.now + 200 * MILLISECOND)


def too_few_sentinels_lose_the_master(scenario: Strict) -> None:
    machines = scenario.world.machines
    for sid in scenario.world.sentinels:
        scenario.master(sid).config.quorum = 3
    for sid in (scenario.leading(), scenario.followers()[0]):
        scenario.world.network.block(machines[FIRST], machines[sid])


@pytest.mark.parametrize(
    ("damage", "cause", "text"),
    [
        (replicas_die, "no-replica", "no replica"),
        (replicas_are_not_set_up, "no-replica", "has no replica (10.0.0.12:6379 cannot be used: it is not set up"),
        (master_is_taken, "unusable-master", "other sentinels have managed it"),
        (all_servers_restart_empty, "no-replica", "SENTINEL RECOVER"),
        (majority_dies, "no-quorum", "Not enough available Sentinels"),
        (followers_are_paused, "no-quorum", "is in TILT mode"),
        (too_few_sentinels_lose_the_master, "delayed", "has not been replaced"),
    ],
)
def test_strict_blocker_is_reported_by_every_sentinel(damage: Callable[[Strict], None], cause: str, text: str) -> None:
    scenario = Strict(1, **LIGHT)
    until_all_say(scenario, "")
    damage(scenario)
    until_all_say(scenario, cause, text)


def test_sentinel_that_does_not_monitor_the_master_is_no_part_of_the_quorum() -> None:
    scenario = Strict(1, quorum=3, **LIGHT)
    leader, (follower, removed) = scenario.leading(), scenario.followers()
    scenario.world.send(removed, "SENTINEL", "REMOVE", MASTER)
    for sid in (leader, follower):
        monitor, master = scenario.monitor(sid), scenario.master(sid)
        scenario.until(lambda: "does not monitor this master" in str(monitor.health(master).blocker))  # noqa: B023


def test_default_mode_reports_dead_replicas_and_keeps_the_replies_of_redis() -> None:
    scenario = Scenario(1, **LIGHT)
    until_all_say(scenario, "")
    scenario.kill(FIRST + 1)
    scenario.run_for(2 * SECOND)
    assert {(one.blocker, one.down) for one in assessments(scenario)} == {(None, ("10.0.0.12:6379",))}
    scenario.kill(FIRST + 2)
    until_all_say(scenario, "no-replica", "each replica is down")
    assert scenario.execute(1, "SENTINEL", "CKQUORUM", MASTER) == QUORUM_OK
    assert master_line(scenario, 1) == f"master0:name={MASTER},status=ok,address=10.0.0.11:6379,slaves=2,sentinels=3"
    assert scenario.execute(1, "SENTINEL", "HEALTH", MASTER, "other") == "ERR No such master with that name"


def test_default_mode_reports_tilt_and_a_failed_save(monkeypatch: pytest.MonkeyPatch) -> None:
    scenario = Scenario(1, writers=0, down_after=3 * SECOND)
    for sid in scenario.world.sentinels:
        scenario.world.machines[sid].pause(scenario.now + 2500 * MILLISECOND)
    until_all_say(scenario, "tilt")
    for sid in scenario.world.sentinels:
        monkeypatch.setattr(scenario.monitor(sid).persistence, "_write", lambda done: done(StorageError("disk full")))
        scenario.world.send(sid, "SENTINEL", "FLUSHCONFIG")
    until_all_say(scenario, "")
    assert all(one.unwritable for one in assessments(scenario))


@pytest.mark.parametrize("damage", options.DAMAGES)
def test_simulation_checks_the_report_after_each_damage(damage: int) -> None:
    calm = {"strict": True, "sentinels": 3, "quorum": 2, "enabled": [], "duration": SECOND, "again": False}
    result = SIMULATION.run(1, {**calm, **LIGHT, "residents": False, "damage": damage})
    assert not result.failure
    assert any(probe.startswith("a failover is reported as") for probe in result.probes)


@pytest.mark.parametrize("cause", ["ignores orders", "foreign server"])
def test_default_mode_reports_a_server_that_responds_but_does_not_replicate(cause: str) -> None:
    scenario = Scenario(1, writers=0, down_after=3 * SECOND)
    world, sid = scenario.world, FIRST + 1
    if cause == "foreign server":
        for sentinel in world.sentinels:
            scenario.execute(sentinel, "SENTINEL", "SET", MASTER, "protect-data", "yes")
        restart(scenario, sid, foreign_disk())
    else:
        send(scenario, sid, "REPLICAOF", "NO", "ONE")
        scenario.server(sid).denied = {b"SLAVEOF"}
    scenario.run_for((5 if cause == "foreign server" else 62) * SECOND)
    (health,) = parse_health(scenario.execute(1, "SENTINEL", "HEALTH"))
    assert health.problems() == ["the server 10.0.0.12:6379 does not replicate the master"]
    send(scenario, sid, "REPLICAOF", *world.address(FIRST))
    scenario.run_for(3 * SECOND)
    assert [one.problems() for one in assessments(scenario)] == [[], [], []]
