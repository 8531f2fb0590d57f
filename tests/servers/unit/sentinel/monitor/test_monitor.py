"""The commands that add, remove and reset masters, and the records after a switch."""

import pytest
from tests.servers.unit.sentinel.monitor_bench import HISTORY, ME, Bench, Server, change

from quorate.errors import StorageError
from quorate.servers.sentinel.config.model import STRICT_USER, Address, KnownSentinel
from quorate.servers.sentinel.monitor.monitor import NOT_SAVED, NOT_STRICT
from quorate.servers.sentinel.protocol.resp import CommandError, Value


def test_new_master_is_saved_before_the_reply_and_monitored() -> None:
    bench, replies = Bench(0, 0).start(default_down_after=700, default_failover_timeout=900), list[Value]()
    server = Server(bench.env, "10.0.0.9", 1, "9" * 40)
    bench.monitor.monitor("new", server.host, server.port, 3, replies.append)
    bench.until(lambda: replies)
    saved = bench.file.masters["new"]
    assert (replies, saved.down_after_ms, saved.failover_timeout_ms) == ([None], 700, 900)
    assert bench.events["+monitor"][-1] == "master new 10.0.0.9 1 quorum 3"
    assert bench.monitor.masters["new"].runid == server.runid


@pytest.mark.parametrize(
    ("name", "host", "port", "error"),
    [
        ("new", "a-name", 1, "Invalid IP"),
        ("new", "fe80::1%a b", 1, "Invalid IP"),
        ("new", "10.0.0.9", 65536, "Invalid port"),
        ("m", "10.0.0.9", 1, "Duplicate"),
    ],
)
def test_invalid_master_is_refused(name: str, host: str, port: int, error: str) -> None:
    bench, replies = Bench(0, 0).start(), list[Value]()
    bench.monitor.monitor(name, host, port, 1, replies.append)
    assert error in str(*replies)
    assert [one.host for one in bench.config.masters.values()] == ["10.0.0.1"]


def test_failed_save_is_reported_to_the_client() -> None:
    bench, replies = Bench(0, 0).start(), list[Value]()
    bench.disk_error = StorageError("full")
    bench.monitor.flush_config(replies.append)
    bench.go()
    assert replies == [NOT_SAVED]


@pytest.mark.parametrize("phase", ["+odown", "+selected-slave"])
@pytest.mark.parametrize("how", ["remove", "stop"])
def test_nothing_happens_after_the_end_of_the_monitoring(how: str, phase: str) -> None:
    bench = Bench(forget_replicas_after_ms=1, down_after_ms=100, failover_timeout_ms=100).start()
    change(bench.replicas, obeys=False)
    bench.server.kill()
    bench.until(phase)
    assert bench.monitor.topology.master_at("10.0.0.1", 6379) is bench.master
    bench.hello(bench.voters[0], epoch=5)
    replies: list[Value] = []
    if how == "remove":
        bench.monitor.remove("m", replies.append)
        assert bench.events["-monitor"] == ["master m 10.0.0.1 6379"]
    else:
        bench.monitor.stop()
        bench.env.spend(3000)
    bench.names.clear()
    bench.go(1500)
    assert (bench.names, replies) == ([], [None] * (how == "remove"))
    assert ("m" in bench.file.masters, bench.file.current_epoch == 5) == (how == "stop", how == "remove")
    assert not any(peer.sockets for peer in bench.env.peers.values())
    assert (bench.monitor.master_address("m"), bench.monitor.topology.master_at("10.0.0.1", 6379)) == (None, None)
    assert bench.monitor.topology.peer_links() == []
    assert bench.monitor.topology.sentinel_link(bench.voters[0].runid) is None
    assert bench.monitor.topology.sentinel_link("unknown") is None


def test_link_to_a_sentinel_lasts_while_any_master_uses_it() -> None:
    bench = Bench(0, 1)
    bench.add_master("other", bench.server.address)
    link = bench.start().sentinel(bench.voters[0]).link
    assert len(link.users) == 2
    bench.monitor.remove("other", lambda _error: None)
    bench.go()
    assert (len(link.users), link.usable, len(bench.voters[0].attempts)) == (1, True, 1)
    assert (
        bench.monitor.topology.peer_links() == [link] == [bench.monitor.topology.sentinel_link(bench.voters[0].runid)]
    )


def test_sentinel_does_not_count_itself_from_the_file() -> None:
    bench = Bench(0, 0)
    bench.settings.sentinels.append(KnownSentinel("10.0.1.1", 26379, ME))
    assert not bench.start().master.sentinels


def test_saved_epoch_beyond_the_bound_is_kept_with_a_warning(caplog: pytest.LogCaptureFixture) -> None:
    bench = Bench(0, 0)
    bench.config.current_epoch = 1 << 62
    assert bench.start().config.current_epoch == 1 << 62
    assert "invalid epoch" in caplog.text


def test_reset_forgets_the_instances_of_matching_masters_but_not_the_vote() -> None:
    bench, counts = Bench(quorum=4), list[int]()
    bench.add_master("other", Address("10.0.0.9", 1))
    voter = bench.start().voters[0]
    bench.hello(voter)
    assert bench.vote(1, voter.runid) == (voter.runid, 1)
    bench.server.hang()
    bench.until(lambda: bench.flags(bench.server))
    bench.monitor.reset("m*", counts.append)
    assert (counts, bench.events["+reset-master"]) == ([1], ["master m 10.0.0.1 6379"])
    assert (bench.flags(bench.server), bench.master.s_down_at, bench.server.sockets) == (set(), 0, [])
    bench.go(60)
    assert (bench.saved.replicas, bench.saved.sentinels, bench.replicas[0].sockets) == ([], [], [])
    assert len(bench.file.masters["other"].sentinels) == 2
    assert bench.vote(1, bench.voters[1].runid) == ("*", 0)
    bench.hello(voter)
    assert list(bench.master.sentinels) == [voter.runid]


def test_master_that_is_reset_is_no_longer_taken_for_a_replica() -> None:
    bench = Bench(0, 0).start()
    bench.report(bench.server, master=Address("10.0.0.9", 1))
    bench.monitor.reset("m", lambda _count: None)
    assert (bench.master.role_reported, bench.master.role_reported_at) == ("master", bench.env.now())


def test_switch_gives_the_master_the_link_and_the_report_of_the_promoted_replica() -> None:
    bench = Bench().start()
    new, other = bench.replicas
    new.promote()
    bench.report(new, offset=150, extra={"redis_version": "8.0.0"})
    bench.hello(bench.voters[0], new.address, 1)
    master = bench.master
    assert (master.runid, master.report.version, master.info) == (new.runid, "redis 8.0.0", new.info().decode())
    assert (master.replid, master.report.offset) == (new.replid, 150)
    assert (master.branched_from, master.branched_at) == (HISTORY, 101)
    assert bench.flags(new) == set()
    bench.server.follow(new.address)
    for server in (new, other, bench.server):
        server.change(log=[], offset=160)
    bench.go()
    for server in (new, other, bench.server):
        assert (server.commands()[0], bench.record(server).report.offset) == ("INFO", 160)


@pytest.mark.parametrize("known", [False, True])
def test_switch_keeps_no_history_of_a_server_that_was_not_seen_as_the_master(known: bool) -> None:
    bench = Bench(1).start()
    for server in (bench.server, *bench.replicas):
        bench.report(server, replid2="b" * 40, branched_at=5)
    new = bench.replicas[0] if known else Server(bench.env, "10.0.0.9", 1, "9" * 40)
    bench.hello(bench.voters[0], new.address, 1)
    master = bench.master
    assert (master.replid, master.branched_from, master.branched_at) == ("", "", 0)
    if not known:
        assert (master.runid, master.info, master.info_at, master.report.role) == ("", "", 0, "")
    bench.go()
    assert (master.runid, bench.replica(bench.server).runid) == (new.runid, bench.server.runid)


def test_switch_ends_the_backoff_and_reconnects_at_once() -> None:
    bench = Bench(quorum=4).start()
    new, other = bench.replicas
    new.kill()
    other.kill()
    bench.fail_master()
    bench.go(5)
    new.running = other.running = True
    bench.switch(new)
    assert bench.flags(new) == bench.flags(other) == set()


def test_failover_of_the_new_master_does_not_inherit_the_delays_of_the_old_one() -> None:
    bench = Bench(down_after_ms=100).start()
    change(bench.replicas, priority=0)
    bench.fail_master()
    bench.until("-failover-abort-no-good-slave")
    assert bench.vote(2, bench.voters[0].runid)[1] == 2
    bench.switch(bench.replicas[0])
    bench.fail_master()
    assert bench.until("+try-failover") < 100


def test_vote_requests_follow_the_address_of_the_master() -> None:
    bench = Bench().start()
    master_at = bench.monitor.topology.master_at
    assert master_at("10.0.0.1", 6379) is bench.master
    bench.switch(bench.replicas[0])
    assert (master_at("10.0.0.1", 6379), master_at("10.0.0.2", 6379)) == (None, bench.master)


def test_name_of_a_replica_has_brackets_around_an_ipv6_address() -> None:
    bench = Bench(0, 0)
    bench.settings.replicas.append(Address("::1", 5))
    assert list(bench.start().master.replicas) == ["[::1]:5"]


def test_host_names_are_dropped_only_if_all_have_an_address() -> None:
    bench = Bench(1, 0)
    bench.config.resolve_hostnames, bench.settings.host, bench.dns["first"] = True, "first", ["10.0.0.1"]
    bench.settings.replicas = [Address("second", 6379)]
    with pytest.raises(CommandError, match="'second' has no address yet"):
        bench.start().monitor.topology.drop_host_names()
    assert bench.master.address.host == "first"
    bench.dns["second"] = ["10.0.0.2"]
    bench.go(30)
    bench.monitor.topology.drop_host_names()
    bench.go(60)
    assert (bench.saved.host, bench.saved.replicas) == ("10.0.0.1", [bench.replicas[0].address])


def test_notification_script_runs_only_for_warnings() -> None:
    bench = Bench(0, 0, notification_script="notify").start()
    bench.report(bench.server, runid="new")
    bench.tilt()
    assert bench.scripts == ["notify +monitor master m 10.0.0.1 6379 quorum 2"]


def test_no_script_runs_by_default() -> None:
    bench = Bench().start()
    bench.switch(bench.replicas[0])
    assert bench.scripts == []


@pytest.mark.parametrize(("user", "error"), [(STRICT_USER, "INPROG"), ("other", "ERR strict mode needs")])
def test_strict_mode_is_refused(user: str, error: str) -> None:
    bench = Bench(auth_user=user, auth_pass="secret").start()
    if error == "INPROG":
        bench.force_failover()
    with pytest.raises(CommandError, match=error):
        bench.monitor.set_consistency(bench.master, True)
    bench.monitor.set_consistency(bench.master, False)
    assert bench.monitor.strict(bench.master) is None


def test_strict_mode_starts_once_and_stops() -> None:
    bench = Bench(auth_user=STRICT_USER, auth_pass="secret").start()
    modes = []
    for strict in (True, True, False):
        bench.monitor.set_consistency(bench.master, strict)
        modes.append(bench.monitor.strict(bench.master))
        assert bench.settings.strict == strict
    assert modes[0] is modes[1] is not modes[2] is None


@pytest.mark.parametrize(
    ("strict", "host", "reply"),
    [
        (True, "10.0.0.9", None),
        (False, "10.0.0.9", NOT_STRICT),
        (True, "?", "ERR Invalid IP address or hostname specified"),
    ],
)
def test_replica_is_added_by_hand_only_in_strict_mode(strict: bool, host: str, reply: Value) -> None:
    bench, replies = Bench(0, strict=strict, auth_user=STRICT_USER, auth_pass="secret").start(), list[Value]()
    bench.monitor.add_replica(bench.master, host, 1, replies.append)
    bench.until(lambda: replies)
    assert (replies, bench.saved.replicas) == ([reply], [] if reply else [(host, 1)])


def test_master_that_is_removed_during_a_reset_of_many_is_skipped() -> None:
    bench, counts = Bench(0, 0), list[int]()
    for port in range(1, 20):
        bench.add_master(f"m{port}", Address("10.0.0.9", port))
    bench.start().monitor.reset("*", counts.append)
    bench.monitor.remove("m19", lambda _error: None)
    bench.go()
    assert (counts, len(bench.events["+reset-master"])) == ([20], 19)


def test_switch_reports_the_replicas_that_are_down_again() -> None:
    bench = Bench(down_after_ms=100).start()
    bench.replicas[1].kill()
    bench.until("+sdown")
    bench.switch(bench.replicas[0])
    assert [text.partition(" @ ")[2] for text in bench.events["+sdown"]] == ["m 10.0.0.1 6379", "m 10.0.0.2 6379"]


def test_instances_are_assumed_to_have_their_role_before_their_first_info() -> None:
    bench = Bench(1, 0)
    change([bench.server, *bench.replicas], running=False)
    assert (bench.start().master.role_reported, bench.replica(bench.replicas[0]).role_reported) == ("master", "slave")
