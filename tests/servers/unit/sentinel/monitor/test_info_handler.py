"""INFO replies: the discovery of replicas, reboots, and the repair of servers with a wrong role or master."""

import pytest
from tests.servers.unit.sentinel.monitor_bench import DENIED, HISTORY, Bench, Server

from quorate.common.time_units import MILLISECOND
from quorate.servers.sentinel.config.model import Address
from quorate.servers.sentinel.monitor import topology

MASTER = "10.0.0.1 6379"
"""The arguments of SLAVEOF that name the first master."""
FOREIGN = Address("10.9.9.9", 1)


def test_record_shows_the_last_info() -> None:
    bench = Bench(1).start()
    server = bench.replicas[0]
    replica = bench.replica(server)
    assert (replica.replica_report.link_up, replica.replica_report.announced, replica.branched_from) == (True, True, "")
    bench.report(server, link_up=False, link_down_s=3, priority=7, extra={"replica_announced": 0})
    info = replica.replica_report
    assert (replica.info, info.version, replica.runid) == (server.info().decode(), "redis 7.2.0", server.runid)
    assert (info.link_up, info.link_down_ms, info.announced) == (False, 3000, False)
    server.promote()
    bench.report(server)
    info = replica.replica_report
    assert (info.priority, info.master_host, replica.branched_from) == (7, "10.0.0.1", HISTORY)


@pytest.mark.parametrize("protect_data", [False, True])
def test_info_without_news_causes_no_save(protect_data: bool) -> None:
    bench = Bench(1, protect_data=protect_data).start(info_period=20)
    file = bench.file
    bench.go(100)
    assert bench.file is file


def test_role_changes_and_reboots_are_reported_once() -> None:
    bench = Bench(1).start()
    server = bench.replicas[0]
    assert bench.names == ["+monitor"]
    bench.names.clear()
    bench.report(server, master=None)
    bench.report(server, extra={"role": "", "run_id": ""})
    bench.report(server, extra={}, master=FOREIGN)
    bench.report(server, runid="new")
    bench.report(server)
    assert bench.names == ["-role-change", "+role-change", "+reboot"]


# ---- Discovery


def test_listed_replicas_are_added_once_and_saved() -> None:
    bench = Bench(1).start()
    new = Server(bench.env, "10.0.0.9", 6379, "9" * 40, master=bench.server.address)
    listed = [bench.server.address, bench.replicas[0].address, Address("no-names", 1), new.address, new.address]
    bench.report(bench.server, listed=listed)
    bench.go(60)
    assert bench.events["+slave"] == ["slave 10.0.0.9:6379 10.0.0.9 6379 @ m 10.0.0.1 6379"]
    assert bench.saved.replicas == [bench.replicas[0].address, new.address]
    assert bench.replica(new).runid == new.runid


def test_replicas_beyond_the_limit_are_ignored(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(topology, "REPLICAS_MAX", 1)
    bench = Bench(1).start()
    bench.report(bench.server, listed=[FOREIGN])
    assert (len(bench.master.replicas), bench.events["+slave"]) == (1, [])


@pytest.mark.parametrize("removed", [False, True])
def test_replica_with_a_name_is_added_after_the_lookup_unless_its_master_is_gone(removed: bool) -> None:
    bench = Bench(0)
    bench.config.resolve_hostnames, bench.dns["replica"], bench.lookup_ms = True, ["10.0.0.9"], 5
    bench.start().report(bench.server, listed=[Address("replica", 1)] * 2)
    if removed:
        bench.monitor.remove("m", lambda _error: None)
    bench.go(10)
    assert len(bench.events["+slave"]) == (not removed)


def test_replicas_of_the_old_master_are_discovered_but_not_those_of_a_replica() -> None:
    bench = Bench().start()
    bench.switch(bench.replicas[0])
    bench.report(bench.replicas[1], listed=[Address("10.0.0.8", 1)])
    bench.report(bench.server, listed=[Address("10.0.0.9", 1)])
    assert list(bench.master.replicas) == ["10.0.0.3:6379", "10.0.0.1:6379", "10.0.0.9:1"]


@pytest.mark.parametrize(
    ("state", "master_down", "period"),
    [
        ({}, False, 3000),
        ({}, True, 1000),
        ({"link_up": False}, False, 1000),
        ({"link_up": False, "keys": False, "offset": 1}, False, 200),
        ({"link_up": False, "keys": False, "offset": 1}, True, 1000),
        ({"loading": True}, False, 200),
        ({"master": FOREIGN}, False, 1000),
    ],
)
def test_replica_is_polled_more_often_while_a_change_is_expected(
    state: dict[str, object], master_down: bool, period: int
) -> None:
    bench = Bench(1, 0, failover_timeout_ms=60_000).start(info_period=3000)
    server = bench.replicas[0]
    if master_down:
        bench.fail_master()
        bench.until(lambda: len(server.commands("INFO")) == 2)
    server.log.clear()
    bench.report(server, **state)
    assert period - 5 < bench.until(lambda: server.intervals("INFO")) <= period


# ---- A replica that reports the master role


def claiming(**parameters: int) -> tuple[Bench, Server]:
    """Return a sentinel whose replica has just reported the master role. It may do so for 100 ms."""
    bench = Bench(1, 0, down_after_ms=200).start(**{"publish_period": 25} | parameters)
    bench.go(150)
    bench.replicas[0].promote()
    bench.report(bench.replicas[0])
    return bench, bench.replicas[0]


def test_replica_with_the_master_role_is_converted_after_four_publish_periods() -> None:
    bench, server = claiming()
    bench.go(95)
    bench.report(server)
    assert server.orders == []
    bench.go(5)
    bench.report(server)
    assert (server.orders, len(bench.events["+convert-to-slave"])) == ([MASTER], 1)
    assert bench.until("+role-change") <= 100


@pytest.mark.parametrize("reason", ["tilt", "loading", "strict", "master down", "master demoted", "old info", "sdown"])
def test_replica_with_the_master_role_is_not_converted(reason: str) -> None:
    bench, server = claiming(info_period=50 if reason == "old info" else 10_000)
    if reason == "tilt":
        bench.tilt()
    elif reason == "master down":
        bench.fail_master()
    elif reason == "master demoted":
        bench.report(bench.server, master=FOREIGN)
    elif reason == "old info":
        bench.server.replies["INFO"] = DENIED
    bench.settings.strict = reason == "strict"
    bench.go(110)
    if reason == "sdown":
        server.hang()
        bench.until("+sdown")
        server.resume()
    bench.report(server, loading=reason == "loading")
    assert server.orders == []


def test_rejected_conversion_is_repeated_with_backoff_until_the_server_restarts() -> None:
    bench, server = claiming()
    server.replies["SLAVEOF"] = DENIED
    bench.go(110)
    bench.report(server)
    bench.go(750)
    assert [interval // 10 for interval in server.intervals("MULTI")] == [10, 20, 40]
    assert not bench.events["+convert-to-slave"]
    bench.report(server, runid="new", replies={})
    assert len(bench.events["+convert-to-slave"]) == 1


def test_conversion_that_loses_its_connection_is_neither_reported_nor_delayed() -> None:
    bench, server = claiming()
    bench.go(110)
    bench.report(server, latency=MILLISECOND)
    server.disconnect()
    assert 15 < bench.until("+convert-to-slave") < 40


def returning(sentinels: int = 2) -> Bench:
    """Return a sentinel whose old master has just returned after a switch."""
    bench = Bench(1, sentinels).start()
    bench.server.kill()
    bench.switch(bench.replicas[0])
    bench.server.running = True
    bench.until(lambda: bench.replica(bench.server).info_at)
    return bench


@pytest.mark.parametrize(("offset", "lost"), [(100, False), (150, True)])
def test_old_master_is_demoted_once_a_majority_has_confirmed_the_switch_since_its_return(
    offset: int, lost: bool, caplog: pytest.LogCaptureFixture
) -> None:
    bench = returning(3)
    bench.server.offset = offset
    for voter in bench.voters[:2]:
        bench.go(150)
        assert bench.server.orders == []
        bench.hello(voter, bench.replicas[0].address, 1)
    bench.until("+convert-to-slave", 100)
    assert bench.server.orders == ["10.0.0.2 6379"]
    assert ("its writes from offset 101 to 150 are lost" in caplog.text) == bool(caplog.text) == lost


def test_confirmation_from_before_the_return_of_the_old_master_does_not_count() -> None:
    bench = returning()
    bench.go(300)
    assert bench.server.orders == []


def test_only_the_old_master_is_demoted_early_and_only_until_it_was_a_replica() -> None:
    bench = Bench().start()
    new, other = bench.replicas
    bench.server.follow(new.address)
    bench.switch(new)
    bench.hello(bench.voters[0], new.address, 1)
    for server in (bench.server, other):
        bench.report(server, master=None)
        assert server.orders == []


def test_replica_that_becomes_master_and_old_master_again_is_demoted_early_again() -> None:
    bench = Bench().start()
    bench.switch(bench.replicas[0])
    bench.report(bench.server, master=bench.replicas[0].address)
    bench.switch(bench.server)
    bench.go(5)
    assert bench.replicas[0].orders == ["10.0.0.1 6379"]


# ---- A replica that follows another master


@pytest.mark.parametrize("before", ["replica", "master"])
def test_replica_with_another_master_is_repaired_after_the_failover_timeout(before: str) -> None:
    bench = Bench(1, 0, failover_timeout_ms=100)
    server = bench.replicas[0]
    if before == "master":
        server.master = FOREIGN
    bench.start().report(server, master=None if before == "master" else server.master, obeys=False)
    bench.go(150)
    for pause, orders in ((0, 0), (90, 0), (20, 1), (90, 1), (20, 2)):
        bench.go(pause)
        bench.report(server, master=FOREIGN)
        assert server.orders == [MASTER] * orders
    assert len(bench.events["+fix-slave-config"]) == 2


@pytest.mark.parametrize("reason", ["correct", "strict", "master down", "sdown", "switch"])
def test_replica_is_not_repaired(reason: str) -> None:
    bench = Bench(2, 1, quorum=3, failover_timeout_ms=100, down_after_ms=200).start()
    server = bench.replicas[0]
    bench.report(server, master=server.master if reason == "correct" else FOREIGN)
    bench.settings.strict = reason == "strict"
    bench.go(150)
    if reason == "master down":
        bench.fail_master()
    elif reason == "sdown":
        server.hang()
        bench.until("+sdown")
        server.resume()
    elif reason == "switch":
        bench.switch(bench.replicas[1])
    bench.report(server)
    assert server.orders == []


@pytest.mark.parametrize(("away_ms", "foreign", "early"), [(1100, False, True), (0, False, False), (1100, True, False)])
def test_replica_that_missed_the_failover_is_repaired_once_a_majority_confirms_it(
    away_ms: int, foreign: bool, early: bool
) -> None:
    bench = Bench(2, 1, down_after_ms=4000, failover_timeout_ms=60_000).start(ping_period=200)
    new, server = bench.replicas
    server.kill()
    bench.switch(new)
    bench.go(away_ms)
    server.change(running=True, master=FOREIGN if foreign else server.master)
    bench.go(300)
    assert server.orders == []
    bench.hello(bench.voters[0], new.address, 1)
    bench.go(210)
    assert server.orders == ["10.0.0.2 6379"] * early


def test_without_safeguards_a_replica_that_missed_the_failover_waits_for_the_failover_timeout() -> None:
    bench = Bench(2, 1, down_after_ms=4000, failover_timeout_ms=20_000).start(ping_period=200)
    bench.config.safeguards = False
    new, server = bench.replicas
    server.kill()
    bench.switch(new)
    bench.go(5000)
    server.change(running=True)
    bench.go(300)
    bench.hello(bench.voters[0], new.address, 1)
    bench.go(10_000)
    assert server.orders == []
    bench.go(12_000)
    assert server.orders == ["10.0.0.2 6379"]


def test_replica_that_a_leader_left_detached_is_repaired_after_three_seconds() -> None:
    bench = Bench(2, 0, failover_timeout_ms=60_000).start()
    fenced, other = bench.replicas
    bench.report(fenced, master=Address("127.0.0.1", 1))
    bench.report(other, master=FOREIGN)
    assert 2990 < bench.until("+fix-slave-config") < 4010
    bench.report(other)
    assert (fenced.orders, other.orders) == ([MASTER], [])


@pytest.mark.parametrize("master", [None, FOREIGN])
@pytest.mark.parametrize(("after", "repaired"), [(0, True), (1100, False)])
def test_leader_of_a_forced_failover_repairs_the_old_master_at_once(
    after: int, repaired: bool, master: Address | None
) -> None:
    bench = Bench(1, failover_timeout_ms=60_000, quorum=4).start()
    bench.fail_master()
    bench.force_failover()
    bench.until("+switch-master")
    bench.go(after)
    bench.server.change(running=True, master=master)
    bench.until(lambda: bench.replica(bench.server).info_at)
    bench.go(150)
    assert bench.server.orders == ["10.0.0.2 6379"] * repaired
    assert bench.replica(bench.server).report.master_host == ("10.0.0.2" if repaired else master.host if master else "")


def test_pause_of_an_unfinished_handover_ends_once_the_server_follows_the_new_master() -> None:
    bench = Bench().start()
    bench.replicas[0].offset = bench.replicas[1].offset = 99
    bench.force_failover()
    bench.until(lambda: bench.server.commands("CLIENT PAUSE"))
    bench.switch(bench.replicas[1])
    for master, count in ((FOREIGN, 0), (bench.replicas[1].address, 1), (bench.replicas[1].address, 1)):
        bench.report(bench.server, master=master)
        assert len(bench.server.commands("CLIENT UNPAUSE")) == count


def test_leader_of_a_forced_failover_hurries_with_no_other_server() -> None:
    bench = Bench(quorum=4, down_after_ms=100).start()
    bench.fail_master()
    bench.force_failover()
    bench.until("+switch-master")
    bench.report(bench.replicas[1], master=FOREIGN, log=[])
    assert bench.replicas[1].orders == []


def test_old_master_with_the_only_copy_is_left_alone_after_a_forced_failover() -> None:
    bench = Bench(1, quorum=4, down_after_ms=100, protect_data=True).start()
    bench.fail_master()
    bench.force_failover()
    bench.until("+switch-master")
    bench.go()
    bench.reboot(bench.replicas[0], keys=False, replid2="0" * 40)
    bench.server.change(running=True, master=FOREIGN)
    bench.until("+data-conflict")
    bench.go()
    assert bench.server.orders == []


def test_old_master_is_not_demoted_early_while_the_next_promotion_is_outstanding() -> None:
    bench = Bench().start()
    new, other = bench.replicas
    bench.server.kill()
    bench.switch(new)
    other.follow(new.address)
    bench.report(other, obeys=False)
    bench.force_failover()
    bench.server.running = True
    for _ in range(3):
        bench.hello(bench.voters[0], new.address, 1)
        bench.go(100)
    assert (bench.master.failover_state, bench.server.orders) == ("wait_promotion", [])
