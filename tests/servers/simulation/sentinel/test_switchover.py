"""Planned failovers with restricted permissions and mixed versions, and the log of writes that an old master loses."""

import re

import pytest
from tests.servers.simulation.sentinel.scenario import FIRST, Scenario
from tests.support.matrices import sliced

from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.sentinel.protocol.rdb_versions import can_load_rdb

pytestmark = pytest.mark.slow

REPLICAS = (FIRST + 1, FIRST + 2)


def without(permissions: str) -> Scenario:
    scenario = Scenario(writers=2)
    for sid in scenario.world.servers:
        scenario.server(sid).denied = set(permissions.encode().split())
    return scenario


def switch(scenario: Scenario, *words: str) -> int:
    assert scenario.execute(1, "SENTINEL", "FAILOVER", "mymaster", *words) == "OK"
    scenario.until(lambda: scenario.world.leader() != FIRST and not scenario.world.disagreement(), 3 * SECOND)
    return scenario.world.leader()


def check_writes(scenario: Scenario) -> None:
    """Check that writes continue, and that the master has every acknowledged write."""
    writers = scenario.world.writers
    before = len(writers[0].acknowledged)
    scenario.until(lambda: len(writers[0].acknowledged) > before + 10, 5 * SECOND)
    kept = scenario.world.redis_disks[scenario.world.leader()].data
    assert [key for writer in writers for key in writer.acknowledged if key not in kept] == []


@pytest.mark.parametrize("permissions", ["CLIENT|PAUSE", "CLIENT", "CLIENT|PAUSE CONFIG", "CONFIG", "CLIENT|KILL"])
def test_missing_permissions_lose_no_write(permissions: str) -> None:
    scenario = without(permissions)
    new = switch(scenario)
    check_writes(scenario)
    assert not any("+convert-to-slave" in scenario.event_names(sid) for sid in (1, 2, 3)), (
        "the old master was demoted late"
    )
    if "CONFIG" not in permissions:
        assert scenario.world.redis_disks[FIRST].master == scenario.world.address(new)


@pytest.mark.parametrize("second", [("NO", "ONE"), (f"10.0.0.{REPLICAS[0]}", "6379")])
def test_detached_servers_are_not_selected(second: tuple[str, str]) -> None:
    scenario = without("")
    for sid, target in zip(REPLICAS, (("NO", "ONE"), second), strict=True):
        assert scenario.master(1).replicas[f"10.0.0.{sid}:6379"].link.send(None, "REPLICAOF", *target)
    scenario.run_for(2 * SECOND)
    assert scenario.execute(1, "SENTINEL", "FAILOVER", "mymaster") == "OK"
    scenario.run_for(SECOND)
    check_writes(scenario)
    assert "-failover-abort-no-good-slave" in scenario.event_names(1)


@sliced(fault=["lags", "dies"], permissions=["", "CLIENT|PAUSE"])
def test_master_stays_if_the_replica_does_not_catch_up(permissions: str, fault: str) -> None:
    scenario = without(permissions)
    old = scenario.server(FIRST)
    if fault == "lags":
        for session in old.sessions:
            session.online = False  # The connection stays open, but the stream stalls.
        scenario.run_for(200 * MILLISECOND)
    master = scenario.master(1)
    scenario.monitor(1).failover(master, coordinated=fault == "lags")
    scenario.until(lambda: master.handover)
    if fault == "dies":
        for sid in REPLICAS:
            scenario.kill(sid)
    scenario.until(lambda: "-failover-abort-slave-timeout" in scenario.event_names(1), SECOND)
    old.drop_replicas()
    check_writes(scenario)
    assert scenario.world.leader() == FIRST


@pytest.mark.parametrize(("version", "forced"), [("7.0.15", True), ("6.2.14", False)])
def test_closed_stream_counts_as_complete_only_before_redis_7(version: str, forced: bool) -> None:
    scenario = without("CLIENT|PAUSE")
    old, master = scenario.server(FIRST), scenario.master(1)
    old.version = version
    scenario.monitor(1).failover(master)
    scenario.until(lambda: master.promoted)
    old.denied.add(b"PSYNC")  # The replicas would reconnect at once.
    old.drop_replicas()
    old.replicated([b"SET", b"last", b"1"])
    scenario.until(lambda: not master.failover_state, 5 * SECOND)
    old.denied.remove(b"PSYNC")
    scenario.until(lambda: not scenario.world.disagreement(), 5 * SECOND)
    assert ("+failover-forced" in scenario.event_names(1)) == forced


def test_master_stays_if_it_can_neither_pause_nor_be_demoted(caplog: pytest.LogCaptureFixture) -> None:
    scenario = without("CLIENT|PAUSE SLAVEOF")
    scenario.monitor(1).failover(scenario.master(1), coordinated=True)
    scenario.until(lambda: not scenario.world.disagreement(), SECOND)
    assert "stays the master of mymaster: it rejected SLAVEOF" in caplog.text
    check_writes(scenario)


@pytest.mark.parametrize(("word", "permissions"), [("COORDINATED", ""), ("coordinated", "CLIENT|PAUSE FAILOVER")])
def test_coordinated_is_a_planned_failover(word: str, permissions: str) -> None:
    scenario = without(permissions)
    for wrong in (("mymaster", "soon"), ("mymaster", word, word), ("unknown", word)):
        assert str(scenario.execute(1, "SENTINEL", "FAILOVER", *wrong)).startswith("ERR ")
    assert "+try-failover" not in scenario.event_names(1)
    switch(scenario, word)
    check_writes(scenario)


@sliced(older=REPLICAS, version=["7.0.15", "7.2.4"])
def test_replica_with_the_most_compatible_rdb_version_is_selected(
    older: int, version: str, caplog: pytest.LogCaptureFixture
) -> None:
    scenario = Scenario(writers=0)
    for sid in REPLICAS:
        scenario.server(sid).version = version if sid == older else "8.2.0"
    assert switch(scenario) == older
    assert (f"10.0.0.{FIRST}:6379 (redis 7.0.15) cannot load" in caplog.text) == (version != "7.0.15")


def test_priority_takes_precedence_over_version(caplog: pytest.LogCaptureFixture) -> None:
    scenario = Scenario(writers=0)
    preferred = scenario.server(FIRST + 2)
    preferred.version, preferred.priority = "8.2.0", 1
    assert switch(scenario) == FIRST + 2
    assert "cannot load its snapshots" in caplog.text


@pytest.mark.parametrize("number", ["", "7.\N{SUPERSCRIPT TWO}", "7." + "1" * 5000], ids=["empty", "sign", "long"])
def test_unparsable_version_excludes_no_replica(number: str) -> None:
    assert can_load_rdb("redis 6.2.14", f"redis {number}")


@pytest.mark.parametrize("seed", [1, *[pytest.param(seed, marks=pytest.mark.soak) for seed in (2, 3)]])
def test_lost_offsets_of_a_returning_master_are_logged(seed: int, caplog: pytest.LogCaptureFixture) -> None:
    scenario = Scenario(seed, writers=0)
    old = scenario.server(FIRST)
    shared = old.backlog.offset
    scenario.world.machines[FIRST].pause(scenario.now + 3 * SECOND)
    scenario.until_switched(FIRST)

    def write_until_demoted() -> bool:
        if old.master is None:
            old.backlog.feed(b"a write")
        return old.master is not None

    scenario.until(write_until_demoted)
    last = old.backlog.offset
    scenario.until(lambda: not scenario.world.disagreement())
    scenario.run_for(SECOND)
    assert set(re.findall(r"from offset (\d+) to (\d+) are lost", caplog.text)) == {(str(shared + 1), str(last))}


def test_connection_loss_during_demotion_leaves_a_master() -> None:
    scenario = without("CLIENT|PAUSE")
    scenario.monitor(1).failover(scenario.master(1))
    scenario.until(lambda: scenario.server(FIRST).master)
    scenario.master(1).link.drop_commands()
    scenario.until(lambda: scenario.server(scenario.world.leader()).master is None, SECOND)


def handover_to_a_lagging_replica() -> Scenario:
    """Return a coordinated failover that waits for a replica, which lacks acknowledged writes."""
    scenario = Scenario(down_after=2 * SECOND, think=50 * MILLISECOND)
    for session in scenario.server(FIRST).sessions:
        session.online = False
    scenario.run_for(200 * MILLISECOND)
    scenario.monitor(1).failover(scenario.master(1), coordinated=True)
    scenario.until(lambda: scenario.master(1).handover)
    return scenario


def test_promotion_by_an_operator_does_not_complete_a_handover() -> None:
    scenario = handover_to_a_lagging_replica()
    master = scenario.master(1)
    assert master.promoted is not None
    scenario.world.send(int(master.promoted.address.ip.rpartition(".")[2]), "REPLICAOF", "NO", "ONE")
    scenario.until(lambda: not master.failover_state)
    assert "+promoted-slave" not in scenario.event_names(1)
    assert scenario.world.leader() == FIRST


def test_offset_of_a_master_that_restarts_during_the_handover_is_not_compared() -> None:
    """The new process counts from 0, so every replica seems to have caught up."""
    scenario = handover_to_a_lagging_replica()
    scenario.kill(FIRST)
    scenario.world.start(FIRST)
    scenario.server(FIRST).denied = {b"PSYNC"}
    scenario.until(lambda: not scenario.master(1).failover_state)
    assert "+promoted-slave" not in scenario.event_names(1)
    assert scenario.world.leader() == FIRST
