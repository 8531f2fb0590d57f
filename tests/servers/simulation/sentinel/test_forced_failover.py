"""SENTINEL FAILOVER with a master that cannot take part: it is forced, unless it is COORDINATED."""

from collections.abc import Callable

import pytest
from tests.servers.simulation.sentinel.scenario import FIRST, Scenario
from tests.servers.simulation.sentinel.test_switchover import check_writes
from tests.support.matrices import sliced

from lab.simulation.sentinel.client import RedisCall
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.sentinel.monitor.instances import Promotion
from quorate.servers.sentinel.protocol.resp import command

STALL_MS = 5000


def patient(replicas: int = 1) -> Scenario:
    """Return a deployment in which no server is marked down during a test."""
    return Scenario(down_after=60 * SECOND, failover_timeout=60 * SECOND, replicas=replicas, think=100 * MILLISECOND)


def send(scenario: Scenario, sid: int, *words: str | int) -> None:
    call = RedisCall(scenario.world.operator, scenario.world.address(sid), SECOND)
    call.request([command(*words)], lambda _replies: call.close())
    scenario.run_for(5 * MILLISECOND)


def hang(scenario: Scenario, sid: int = FIRST) -> None:
    scenario.world.machines[sid].pause(scenario.now + STALL_MS * MILLISECOND)


def pause_all(scenario: Scenario) -> None:
    send(scenario, FIRST, "CLIENT", "PAUSE", STALL_MS, "ALL")


def run_script(scenario: Scenario) -> None:
    server = scenario.server(FIRST)
    server.busy = True
    scenario.world.scheduler.after(STALL_MS * MILLISECOND, setattr, server, "busy", False)


def crash(scenario: Scenario) -> None:
    scenario.kill(FIRST)
    scenario.world.scheduler.after(STALL_MS * MILLISECOND, scenario.world.start, FIRST)


def reload(scenario: Scenario) -> None:
    scenario.kill(FIRST)
    scenario.world.options["loading"] = STALL_MS * MILLISECOND
    scenario.world.start(FIRST)
    scenario.until(lambda: scenario.master(1).link.usable)


def stall_stream(scenario: Scenario) -> None:
    for session in scenario.server(FIRST).sessions:
        session.online = False
    scenario.run_for(200 * MILLISECOND)


def start_own_failover(scenario: Scenario) -> None:
    """Leave the master waiting for a replica that has the stream, but whose acknowledgements never match."""
    scenario.server(FIRST)._hand_over = lambda: None  # type: ignore[method-assign]
    send(scenario, FIRST, "FAILOVER", "TO", f"10.0.0.{FIRST + 1}", 6379, "TIMEOUT", 3_600_000)


def fail_over(scenario: Scenario, *words: str) -> None:
    assert scenario.execute(1, "SENTINEL", "FAILOVER", "mymaster", *words) == "OK"


def check_forced(scenario: Scenario, within: int = 3 * SECOND) -> None:
    scenario.until(lambda: scenario.world.leader() != FIRST, within)
    assert "+failover-forced" in scenario.event_names(1)
    scenario.until(lambda: not scenario.world.disagreement(), 10 * SECOND)
    scenario.until(lambda: not scenario.server(FIRST)._paused_until, 200 * MILLISECOND)


def check_refused(scenario: Scenario) -> None:
    scenario.until(lambda: not scenario.master(1).failover_state, 6 * SECOND)
    scenario.run_for(STALL_MS * MILLISECOND)
    check_writes(scenario)
    assert scenario.world.leader() == FIRST


@pytest.mark.slow
@sliced(coordinated=[False, True], fault=[hang, pause_all, run_script, crash, reload])
def test_master_that_cannot_take_part(fault: Callable[[Scenario], None], coordinated: bool) -> None:
    scenario = patient()
    fault(scenario)
    fail_over(scenario, *["COORDINATED"] * coordinated)
    (check_refused if coordinated else check_forced)(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("coordinated", [False, True])
def test_master_with_paused_writes_hands_over(coordinated: bool) -> None:
    scenario = patient()
    send(scenario, FIRST, "CLIENT", "PAUSE", 60_000, "WRITE")
    scenario.run_for(2300 * MILLISECOND)  # A hello now waits at the master.
    fail_over(scenario, *["COORDINATED"] * coordinated)
    scenario.until(lambda: scenario.world.leader() != FIRST and not scenario.world.disagreement(), SECOND)
    assert "+failover-forced" not in scenario.event_names(1)
    check_writes(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("round_trips", [0, 2, 4])
@pytest.mark.parametrize("denied", [set(), {b"CLIENT|PAUSE"}], ids=["pause", "demote"])
def test_master_that_hangs_at_any_step_is_replaced(round_trips: int, denied: set[bytes]) -> None:
    scenario = patient()
    scenario.server(FIRST).denied = denied
    fail_over(scenario)
    scenario.until(lambda: scenario.master(1).promoted)
    scenario.run_for(round_trips * 2 * scenario.world.options["delay"])
    hang(scenario)
    scenario.until(lambda: scenario.world.leader() != FIRST, 3 * SECOND)
    scenario.until(lambda: not scenario.world.disagreement(), 10 * SECOND)


@pytest.mark.slow
@pytest.mark.parametrize("round_trips", [0, 2, 4])
def test_closed_connection_does_not_force_the_failover(round_trips: int) -> None:
    scenario = patient()
    fail_over(scenario)
    scenario.until(lambda: scenario.master(1).promoted)
    scenario.run_for(round_trips * 2 * scenario.world.options["delay"])
    scenario.master(1).link.drop_commands()
    scenario.until(lambda: scenario.world.leader() != FIRST, SECOND)
    assert "+failover-forced" not in scenario.event_names(1)
    check_writes(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("denied", [set(), {b"CLIENT|PAUSE"}], ids=["pause", "demote"])
def test_lagging_replica_is_promoted_and_the_master_is_demoted_at_once(denied: set[bytes]) -> None:
    scenario = patient()
    scenario.server(FIRST).denied = denied
    stall_stream(scenario)
    fail_over(scenario)
    scenario.until(lambda: scenario.world.leader() != FIRST, 6 * SECOND)
    scenario.until(lambda: scenario.server(FIRST).master == scenario.world.address(FIRST + 1), 200 * MILLISECOND)
    check_forced(scenario)


@pytest.mark.slow
def test_master_of_an_earlier_failover_follows_the_new_master() -> None:
    scenario = patient(replicas=2)
    scenario.server(FIRST).priority = 0
    fail_over(scenario)
    scenario.until(lambda: scenario.world.leader() != FIRST and not scenario.world.disagreement())
    scenario.run_for(SECOND)
    second = scenario.world.leader()
    hang(scenario, second)
    fail_over(scenario)
    scenario.until(lambda: scenario.world.leader() != second, 3 * SECOND)
    scenario.run_for(500 * MILLISECOND)
    assert scenario.server(FIRST).master == scenario.world.address(scenario.world.leader())


@pytest.mark.slow
@pytest.mark.parametrize("sentinel", [1, 2])
def test_repeated_request_does_not_return_to_the_old_master(sentinel: int) -> None:
    """In older versions of Bitnami's chart, both containers of the master's pod request a failover when they stop."""
    scenario = patient(replicas=2)
    while scenario.master(1).runid > min(replica.runid for replica in scenario.master(1).replicas.values()):
        fail_over(scenario)  # The smallest run id wins among equal replicas.
        scenario.run_for(11 * SECOND)
    stopping = scenario.world.leader()
    for sid in (1, sentinel):
        assert scenario.execute(sid, "SENTINEL", "FAILOVER", "mymaster") == "OK"
        scenario.run_for(SECOND)
    assert scenario.world.leader() != stopping


@pytest.mark.slow
@pytest.mark.parametrize("sentinel", [1, 2])
def test_repeated_request_is_refused_if_only_the_old_master_could_take_over(sentinel: int) -> None:
    scenario = patient()
    fail_over(scenario)
    scenario.run_for(1500 * MILLISECOND)
    assert str(scenario.execute(sentinel, "SENTINEL", "FAILOVER", "mymaster")).startswith("INPROG ")
    scenario.run_for(SECOND)
    fail_over(scenario)
    scenario.until(lambda: scenario.world.leader() == FIRST, SECOND)


@pytest.mark.slow
def test_repeated_request_does_not_return_to_an_old_master_with_the_best_priority() -> None:
    scenario = patient(replicas=2)
    scenario.server(FIRST).priority = 1
    for _ in range(2):
        fail_over(scenario)
        scenario.run_for(1500 * MILLISECOND)
    assert scenario.world.leader() != FIRST


@pytest.mark.slow
def test_pause_lasts_until_a_slow_promotion_is_done() -> None:
    scenario = Scenario(down_after=4 * SECOND, failover_timeout=60 * SECOND, replicas=1, think=100 * MILLISECOND)
    fail_over(scenario)
    scenario.until(lambda: scenario.master(1).promotion is Promotion.ORDERED)
    scenario.world.machines[FIRST + 1].pause(scenario.now + 7 * SECOND)
    scenario.until_switched(FIRST)
    assert "+failover-forced" not in scenario.event_names(1)
    check_writes(scenario)


@pytest.mark.slow
def test_another_replica_is_promoted_if_the_selected_one_hangs() -> None:
    scenario = patient(replicas=2)
    scenario.server(FIRST + 1).priority = 1
    scenario.run_for(10 * SECOND)
    hang(scenario, FIRST + 1)
    fail_over(scenario)
    check_forced(scenario)
    assert scenario.world.leader() == FIRST + 2


@pytest.mark.slow
def test_replica_that_has_caught_up_is_promoted_if_the_preferred_one_lags() -> None:
    scenario = patient(replicas=2)
    scenario.server(FIRST + 1).priority = 1
    for session in scenario.server(FIRST).sessions:
        if session.connection and session.connection.peer[0] == f"10.0.0.{FIRST + 1}":
            session.online = False
    scenario.run_for(200 * MILLISECOND)
    send(scenario, FIRST, "SET", "acknowledged", 1)
    scenario.server(FIRST).denied = {b"PSYNC"}
    fail_over(scenario)
    check_forced(scenario, 6 * SECOND)
    assert b"acknowledged" in scenario.world.redis_disks[scenario.world.leader()].data


@pytest.mark.slow
def test_working_master_is_not_replaced_by_a_returning_one_in_its_full_sync() -> None:
    scenario = Scenario(replicas=1)
    scenario.kill(FIRST)
    scenario.until_switched(FIRST)
    scenario.world.options.update(sync_delay=60 * SECOND, link_timeout=60 * SECOND)
    scenario.world.start(FIRST)
    scenario.until(lambda: scenario.server(FIRST).master)
    scenario.run_for(2 * SECOND)
    fail_over(scenario)
    scenario.until(lambda: not scenario.master(1).failover_state, 3 * SECOND)
    assert scenario.world.leader() == FIRST + 1
    assert not scenario.server(FIRST + 1).master


def test_coordinated_failover_loses_nothing_if_the_pause_ends_before_the_promotion() -> None:
    scenario = patient()
    fail_over(scenario, "COORDINATED")
    scenario.until(lambda: scenario.master(1).promotion is Promotion.ORDERED)
    scenario.world.machines[FIRST + 1].pause(scenario.now + SECOND)
    send(scenario, FIRST, "CLIENT", "UNPAUSE")
    scenario.until_switched(FIRST)
    check_writes(scenario)


def test_reset_during_a_handover_restores_the_master() -> None:
    scenario = patient()
    scenario.server(FIRST).denied = {b"CLIENT|PAUSE"}
    stall_stream(scenario)
    fail_over(scenario, "COORDINATED")
    scenario.until(lambda: scenario.server(FIRST).master)
    assert scenario.execute(1, "SENTINEL", "RESET", "mymaster") == 1
    scenario.until(lambda: scenario.server(FIRST).master is None, SECOND)


@pytest.mark.slow
def test_master_that_is_marked_down_refuses_only_a_coordinated_failover() -> None:
    scenario = Scenario(quorum=3, writers=0)
    scenario.kill(3)
    hang(scenario)
    scenario.until(lambda: "s_down" in scenario.master(1).flag_names())
    assert str(scenario.execute(1, "SENTINEL", "FAILOVER", "mymaster", "COORDINATED")).startswith("NOGOODPRIMARY ")
    fail_over(scenario)
    scenario.until(lambda: scenario.world.leader() != FIRST, SECOND)
    assert "+failover-forced" in scenario.event_names(1)


@pytest.mark.slow
def test_masters_own_failover_is_aborted_before_the_handover() -> None:
    scenario = patient()
    start_own_failover(scenario)
    fail_over(scenario, "COORDINATED")
    scenario.until(lambda: scenario.world.leader() != FIRST and not scenario.world.disagreement(), SECOND)
    check_writes(scenario)


@pytest.mark.slow
def test_own_failover_of_a_returning_master_is_aborted() -> None:
    scenario = Scenario(writers=0)
    start_own_failover(scenario)
    hang(scenario)
    scenario.until_switched(FIRST)
    scenario.until(lambda: not scenario.world.disagreement(), 10 * SECOND)


@pytest.mark.slow
def test_own_failover_that_cannot_be_aborted_is_reported(caplog: pytest.LogCaptureFixture) -> None:
    scenario = patient()
    start_own_failover(scenario)
    scenario.server(FIRST).denied = {b"FAILOVER"}
    fail_over(scenario)
    scenario.until(lambda: scenario.world.leader() != FIRST, SECOND)
    scenario.until(lambda: "run FAILOVER ABORT there" in caplog.text, SECOND)
    scenario.server(FIRST).denied = set()
    send(scenario, FIRST, "FAILOVER", "ABORT")
    check_forced(scenario)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("sentinels", "requests"),
    [(3, 2), (3, 3), pytest.param(5, 2, marks=pytest.mark.soak), pytest.param(5, 3, marks=pytest.mark.soak), (5, 5)],
)
def test_simultaneous_requests_cause_one_failover(sentinels: int, requests: int) -> None:
    scenario = Scenario(sentinels=sentinels, replicas=2)
    for sid in range(1, requests + 1):
        scenario.monitor(sid).failover(scenario.master(sid))
    scenario.until(lambda: scenario.world.leader() != FIRST, 3 * SECOND)
    scenario.run_for(3 * SECOND)
    assert sum(text.startswith("+elected-leader") for _, _, text in scenario.events) == 1


@pytest.mark.slow
def test_request_survives_the_elections_for_other_masters() -> None:
    """All masters share the current epoch, and a sentinel does not vote in an older one."""
    scenario = patient()
    for sid in (2, 3):
        scenario.monitor(sid).config.current_epoch += 2
    scenario.monitor(1).failover(scenario.master(1))
    scenario.until(lambda: scenario.world.leader() != FIRST, 5 * SECOND)


@pytest.mark.slow
@pytest.mark.parametrize("delay_ms", [50, 500])
def test_request_survives_a_coordinated_failover_that_aborts(delay_ms: int) -> None:
    scenario = patient()
    scenario.world.machines[FIRST].pause(scenario.now + 30 * SECOND)
    scenario.monitor(1).failover(scenario.master(1), coordinated=True)
    scenario.run_for(delay_ms * MILLISECOND)
    scenario.monitor(2).failover(scenario.master(2))
    scenario.until(lambda: scenario.world.leader() != FIRST, 10 * SECOND)


@pytest.mark.slow
def test_requests_wait_for_a_slow_failover_and_end_with_it() -> None:
    scenario = patient(2)
    hang(scenario)
    for sid in scenario.world.sentinels:
        scenario.monitor(sid).failover(scenario.master(sid))
        scenario.run_for(50 * MILLISECOND)
    scenario.run_for(15 * SECOND)
    assert scenario.world.leader() != FIRST
    assert sum(text.startswith("+elected-leader") for _, _, text in scenario.events) == 1


@pytest.mark.slow
def test_late_request_waits_for_the_objection_of_a_slow_leader() -> None:
    scenario = patient(2)
    hang(scenario)
    scenario.monitor(1).failover(scenario.master(1))
    scenario.run_for(1300 * MILLISECOND)
    scenario.world.machines[1].pause(scenario.now + 100 * MILLISECOND)
    scenario.monitor(2).failover(scenario.master(2))
    scenario.run_for(10 * SECOND)
    assert scenario.world.leader() != FIRST
    assert sum(text.startswith("+elected-leader") for _, _, text in scenario.events) == 1
