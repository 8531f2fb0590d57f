"""The handover from a healthy master in SENTINEL FAILOVER, and its deadlines."""

import pytest
from tests.servers.unit.sentinel.monitor_bench import DENIED, Bench, Server, change

from quorate.common.time_units import MILLISECOND
from quorate.servers.sentinel.config.model import Address
from quorate.servers.sentinel.protocol.resp import CommandError, ReplyError, Value

State = dict[str, object]
FENCE, NEW, RESTORE = "127.0.0.1 1", "10.0.0.2 6379", "NO ONE"
ABORTED = "-failover-abort-slave-timeout"
NO_PAUSE: dict[str, Value] = {"CLIENT PAUSE": DENIED}


def handing_over(coordinated: bool, master: State | None = None, lag: int = 1, **settings: object) -> Bench:
    """Return the only sentinel, 5 ms after SENTINEL FAILOVER. By default, the replica has 100 ms to catch up."""
    bench = Bench(1, 0, **{"failover_timeout_ms": 100} | settings)
    bench.replicas[0].offset -= lag
    bench.start().server.change(**master or {})
    bench.force_failover(coordinated)
    bench.go(5)
    return bench


def controls(server: Server) -> list[str]:
    """Return the commands that stop or release the server's writes."""
    texts = server.commands()
    return [one for one in texts if one.startswith(("SLAVEOF", "CLIENT PAUSE", "CLIENT UNPAUSE", "FAILOVER"))]


@pytest.mark.parametrize(
    ("coordinated", "pauses", "before", "way"),
    [
        (False, True, [], "with its writes paused"),
        (True, True, [FENCE], "with its writes paused, and after it was made a replica"),
        (False, False, [FENCE], "after it was made a replica"),
    ],
)
def test_replica_is_promoted_only_once_it_has_every_write_of_the_stopped_master(
    coordinated: bool, pauses: bool, before: list[str], way: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO")
    bench = handing_over(coordinated, {} if pauses else {"replies": NO_PAUSE})
    old, new = bench.server, bench.replicas[0]
    bench.go(20)
    assert (old.commands("CLIENT PAUSE"), new.orders) == (["CLIENT PAUSE 200 WRITE"], [])
    assert old.orders == ([] if pauses else [FENCE])
    assert set(new.intervals("INFO")[-5:]) == {2}
    new.offset, bench.save_ms = 100, 10
    bench.until("+switch-master", 5)
    bench.go(13)
    assert (old.orders, len(old.commands("CONFIG REWRITE")), old.commands("CLIENT KILL")) == ([*before, NEW], 1, [])
    bench.go(3)
    assert (len(old.commands("CLIENT KILL")), len(old.commands("CLIENT UNPAUSE"))) == (2, pauses)
    bench.report(old)
    assert (len(old.commands("CLIENT UNPAUSE")), bench.events["+failover-forced"]) == (pauses, [])
    assert caplog.messages[-1] == f"10.0.0.1:6379 handed m over to 10.0.0.2:6379 {way}"
    assert ("cannot pause its writes" in caplog.text) != pauses


def test_old_master_that_is_demoted_is_not_paused_again_while_the_promotion_is_outstanding() -> None:
    bench = handing_over(True)
    bench.replicas[0].change(offset=100, obeys=False)
    bench.go(50)
    assert (len(bench.server.commands("CLIENT PAUSE")), bench.replicas[0].orders) == (1, [RESTORE])


def test_write_during_the_pause_restarts_the_handover() -> None:
    """Any client can end a pause."""
    bench = handing_over(False)
    bench.server.offset, bench.replicas[0].offset = 110, 100
    bench.go(10)
    assert (len(bench.server.commands("CLIENT PAUSE")), bench.replicas[0].orders) == (2, [])
    bench.replicas[0].offset = 110
    bench.until("+switch-master", 5)


@pytest.mark.parametrize(
    ("master", "replica", "reason", "undone"),
    [
        ({}, {}, "10.0.0.2:6379 lags too far behind", ["CLIENT UNPAUSE"]),
        ({"replid": "b" * 40, "offset": 0}, {}, "10.0.0.2:6379 lags too far behind", ["CLIENT UNPAUSE"]),
        ({"replies": NO_PAUSE}, {}, "10.0.0.2:6379 lags too far behind", [f"SLAVEOF {RESTORE}"]),
        ({"replies": NO_PAUSE | {"SLAVEOF": DENIED}}, {}, "it rejected SLAVEOF", [f"SLAVEOF {FENCE}"]),
        (
            {"replies": {"SLAVEOF": DENIED}, "offset": 99},
            {},
            "it rejected SLAVEOF",
            [f"SLAVEOF {FENCE}", "CLIENT UNPAUSE"],
        ),
        ({"obeys": False, "offset": 99}, {}, "it did not become a replica", [f"SLAVEOF {RESTORE}", "CLIENT UNPAUSE"]),
        ({"loading": True}, {}, "it is loading its data", []),
        ({"replies": {"INFO": DENIED}}, {}, "10.0.0.1:6379 rejects INFO", []),
        ({"failing_over": True, "replies": {"FAILOVER": DENIED}}, {}, "its own FAILOVER", ["FAILOVER ABORT"]),
        ({}, {"backlog": []}, "10.0.0.2:6379 lags too far behind", ["CLIENT UNPAUSE"]),
        ({}, {"replies": {"INFO": DENIED}}, "10.0.0.2:6379 rejects INFO", ["CLIENT UNPAUSE"]),
    ],
)
def test_coordinated_failover_that_could_lose_a_write_is_aborted_and_undone(
    master: State, replica: State, reason: str, undone: list[str], caplog: pytest.LogCaptureFixture
) -> None:
    bench = handing_over(True, master)
    bench.replicas[0].change(**replica)
    bench.until(lambda: bench.events[ABORTED], 100)
    bench.go()
    assert f"10.0.0.1:6379 stays the master of m: {reason}" in caplog.text
    assert controls(bench.server)[-len(undone) :] == undone
    assert (bench.replicas[0].orders, bench.server.master, bench.master.role_reported) == ([], None, "master")
    assert not bench.master.link.paused


@pytest.mark.parametrize(
    ("master", "reason"),
    [
        ({}, "10.0.0.2:6379 lags too far behind"),
        ({"backlog": []}, "it does not respond"),
        ({"master": Address("::1", 1)}, "it is a replica"),
    ],
)
def test_plain_failover_is_forced_if_the_handover_fails(
    master: State, reason: str, caplog: pytest.LogCaptureFixture
) -> None:
    bench = handing_over(False, master)
    bench.until(lambda: bench.events["+switch-master"], 520)
    assert f"10.0.0.1:6379 cannot hand m over: {reason}; forcing the failover" in caplog.text
    assert len(bench.events["+failover-forced"]) == 1


def test_coordinated_failover_takes_over_from_a_master_that_an_earlier_one_left_detached() -> None:
    bench = handing_over(True, {"master": Address("127.0.0.1", 1), "link_up": False}, lag=0)
    assert (bench.announced, bench.events["+failover-forced"]) == (bench.replicas[0].address, [])


@pytest.mark.parametrize("reply", ["OK", ReplyError("ERR No failover in progress.")])
def test_own_failover_of_the_master_is_aborted_first(reply: Value) -> None:
    bench = handing_over(True, {"failing_over": True, "replies": {"FAILOVER": reply}}, lag=0)
    assert set(controls(bench.server)) == {"FAILOVER ABORT"}
    bench.server.failing_over = False
    bench.until("+switch-master", 5)


@pytest.mark.parametrize(
    ("coordinated", "down_after_ms", "pause_ms"), [(True, 1000, 1000), (False, 1000, 4000), (True, 30_000, 10_000)]
)
def test_pause_follows_down_after_within_limits(coordinated: bool, down_after_ms: int, pause_ms: int) -> None:
    bench = handing_over(coordinated, down_after_ms=down_after_ms, failover_timeout_ms=60_000)
    assert bench.server.commands("CLIENT PAUSE") == [f"CLIENT PAUSE {pause_ms} WRITE"]


@pytest.mark.parametrize(
    ("coordinated", "version", "link_up", "promoted"),
    [
        (False, "6.0.0", False, True),
        (False, "6.0.0", True, False),
        (False, "7.0.0", False, False),
        (True, "6.0.0", False, False),
    ],
)
def test_closed_stream_counts_as_complete_only_for_a_plain_failover_before_redis_7(
    coordinated: bool, version: str, link_up: bool, promoted: bool
) -> None:
    bench = handing_over(coordinated, {"replies": NO_PAUSE, "extra": {"redis_version": version}})
    bench.replicas[0].link_up = link_up
    bench.go(5)
    assert bench.replicas[0].orders == [RESTORE] * promoted


@pytest.mark.parametrize("pauses", [True, False])
def test_offset_of_the_replica_must_be_newer_than_that_of_the_master(pauses: bool) -> None:
    bench = Bench(1, 0).start()
    bench.server.change(latency=2 * MILLISECOND, replies={} if pauses else NO_PAUSE)
    bench.force_failover()
    bench.until(lambda: bench.server.commands("CLIENT PAUSE"))
    bench.replicas[0].offset = 1
    bench.go(20)
    assert bench.replicas[0].orders == []


@pytest.mark.parametrize("pauses", [True, False])
@pytest.mark.parametrize("returns", [True, False])
def test_handover_starts_again_after_a_short_loss_of_the_connection(
    pauses: bool, returns: bool, caplog: pytest.LogCaptureFixture
) -> None:
    bench = Bench(1, 0).start()
    old = bench.server
    old.change(latency=2 * MILLISECOND, replies={} if pauses else NO_PAUSE)
    bench.force_failover(coordinated=True)
    bench.until(lambda: old.commands("CLIENT PAUSE"))
    old.kill()
    old.change(running=returns, log=[])
    if returns:
        bench.until("+switch-master", 60)
        assert controls(old)[0].startswith("CLIENT PAUSE" if pauses else "SLAVEOF")
    else:
        assert 198 <= bench.until(ABORTED) <= 204
        assert "the connection to it is lost" in caplog.text
        old.running = True
        bench.go(250)
        assert old.orders == [RESTORE] * (not pauses)


@pytest.mark.parametrize("reason", ["switch", "removal", "next failover"])
def test_demoted_master_is_not_restored_once_the_situation_has_changed(reason: str) -> None:
    bench = Bench(1, 1, failover_timeout_ms=20).start()
    old = bench.server
    old.replies, bench.replicas[0].offset = NO_PAUSE, 99
    bench.force_failover(coordinated=True)
    bench.until(lambda: old.orders)
    old.kill()
    bench.until(ABORTED)
    old.running = True
    if reason == "switch":
        bench.switch(bench.replicas[0])
    elif reason == "removal":
        bench.monitor.remove("m", lambda _error: None)
    else:
        bench.voters[0].votes, bench.settings.failover_timeout_ms = False, 3000
        bench.force_failover()
    bench.go(100)
    assert RESTORE not in old.orders + bench.replicas[0].orders


def test_clients_of_the_old_master_are_closed_on_its_next_connection() -> None:
    bench = handing_over(False, lag=0)
    bench.server.disconnect()
    bench.go(40)
    assert len(bench.server.commands("CLIENT KILL")) == 2


@pytest.mark.parametrize(("priority", "chosen"), [(100, 1), (1, 0)])
def test_replica_whose_snapshots_the_others_can_load_wins_among_equal_priorities(
    priority: int, chosen: int, caplog: pytest.LogCaptureFixture
) -> None:
    bench = Bench(2, 0)
    bench.replicas[0].change(priority=priority, extra={"redis_version": "7.4.0"})
    bench.start().force_failover()
    bench.until("+switch-master", 10)
    assert bench.announced == bench.replicas[chosen].address
    warning = "runs redis 7.4.0: 10.0.0.1:6379 (redis 7.2.0), 10.0.0.3:6379 (redis 7.2.0) cannot load"
    assert (warning in caplog.text) == bool(caplog.text) == (chosen == 0)


@pytest.mark.parametrize(
    ("coordinated", "master", "replica", "selected"),
    [
        (False, {}, {"link_up": False}, True),
        (True, {}, {"link_up": False}, False),
        (False, {}, {"master": None}, False),
        (False, {"master": Address("::1", 1)}, {"master": None}, True),
        (False, {"replies": {"INFO": DENIED}}, {"master": None}, True),
    ],
)
def test_server_without_a_link_is_selected_only_for_a_failover_that_may_be_forced(
    coordinated: bool, master: State, replica: State, selected: bool
) -> None:
    bench = Bench(1, 0).start()
    bench.server.change(**master)
    bench.replicas[0].change(**replica)
    bench.force_failover(coordinated)
    bench.go(3)
    assert bool(bench.events["+selected-slave"]) == selected


@pytest.mark.parametrize(("after", "chosen"), [(20, 1), (2000, None)])
def test_next_failover_avoids_the_old_master_for_two_seconds(after: int, chosen: int | None) -> None:
    bench = Bench(2, 0, down_after_ms=4000)
    bench.server.priority = 1
    bench.start().force_failover()
    bench.until("+switch-master")
    bench.go(after)
    bench.force_failover()
    bench.until("+switch-master", 10)
    assert bench.announced == (bench.server if chosen is None else bench.replicas[chosen]).address


@pytest.mark.parametrize("other", [{"link_up": False}, {"master": Address("::1", 1)}])
def test_old_master_is_used_again_at_once_only_if_the_new_one_is_down(other: State) -> None:
    bench = Bench(2, 0, down_after_ms=100).start()
    bench.force_failover()
    bench.until("+switch-master")
    bench.go(20)
    change(bench.replicas[1:], obeys=False)
    bench.report(bench.replicas[1], **other)
    with pytest.raises(CommandError, match="INPROG"):
        bench.force_failover()
    bench.fail_master()
    bench.force_failover()
    bench.until("+switch-master", 100)
