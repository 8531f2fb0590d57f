"""SDOWN, and the replacement of connections that have gone silent."""

import pytest
from tests.servers.unit.sentinel.monitor_bench import DENIED, Bench

from quorate.servers.sentinel.config.model import Address
from quorate.servers.sentinel.protocol.resp import ReplyError, Value


@pytest.mark.parametrize("kind", ["master", "slave", "sentinel"])
def test_instance_is_in_sdown_from_down_after_until_its_next_reply(kind: str) -> None:
    bench = Bench(1, 1, quorum=3, down_after_ms=200).start()
    peer = {"master": bench.server, "slave": bench.replicas[0], "sentinel": bench.voters[0]}[kind]
    peer.hang()
    assert bench.until("+sdown") == 249
    bench.go(200)
    assert bench.flags(peer) == {"s_down"}
    peer.resume()
    assert bench.flags(peer) == set()
    assert [text.split()[0] for text in bench.events["+sdown"] + bench.events["-sdown"]] == [kind, kind]


@pytest.mark.parametrize(
    ("reply", "down"),
    [(ReplyError("LOADING"), False), (ReplyError("MASTERDOWN"), False), (DENIED, True), (b"PONG", True), (1, True)],
)
def test_only_some_replies_to_ping_are_valid(reply: Value, down: bool) -> None:
    bench = Bench(0, 0, down_after_ms=100).start()
    bench.server.replies["PING"] = reply
    bench.go(200)
    assert (bool(bench.events["+sdown"]), bench.server.commands("SCRIPT")) == (down, [])


def test_script_that_blocks_a_server_is_killed_once_per_sdown() -> None:
    bench = Bench(0, 0, down_after_ms=100).start()
    for kills in (0, 1):
        bench.server.replies["PING"] = ReplyError("BUSY")
        bench.go(90)
        assert len(bench.server.commands("SCRIPT KILL")) == kills
        bench.go(100)
        assert len(bench.server.commands("SCRIPT KILL")) == kills + 1
        bench.server.replies.clear()
        bench.until("-sdown")


def test_each_master_judges_a_shared_sentinel_by_its_own_down_after() -> None:
    bench = Bench(0, 1, down_after_ms=300)
    bench.add_master("other", bench.server.address, down_after_ms=100)
    bench.start().voters[0].kill()
    assert [bench.until("+sdown"), bench.until("+sdown")] == [100, 200]
    assert len(bench.voters[0].commands("CLIENT SETNAME")) == 1


def test_master_with_the_replica_role_is_down_after_two_more_info_periods() -> None:
    bench = Bench(1, 0, down_after_ms=100).start(info_period=200)
    bench.report(bench.server, master=Address("10.0.0.9", 1))
    assert bench.until("+sdown") == 500
    bench.report(bench.server, master=None)
    assert bench.until("-sdown") <= 25


@pytest.mark.parametrize(("period", "loading", "down"), [(50, True, True), (50, False, False), (0, True, False)])
def test_rebooted_master_that_keeps_loading_is_down(period: int, loading: bool, down: bool) -> None:
    bench = Bench(
        0,
        0,
        reboot_down_after_ms=period,
    ).start(ping_period=20)
    bench.report(bench.server, runid="new", replies={"PING": ReplyError("LOADING")} if loading else {})
    bench.go(48)
    assert not bench.events["+sdown"]
    bench.go(2)
    assert bench.flags(bench.server) == ({"s_down", "master_reboot"} if down else set())


@pytest.mark.parametrize(
    ("first", "second", "down"),
    [
        ({"link_up": False, "link_down_s": 5}, {"running": False}, True),
        ({"link_up": False, "link_down_s": 5}, {}, False),
        ({"link_up": False, "link_down_s": -1}, {"running": False}, False),
    ],
)
def test_master_whose_name_cannot_be_looked_up_is_down_only_if_its_replicas_have_lost_it(
    first: dict[str, object], second: dict[str, object], down: bool
) -> None:
    bench = Bench(2, 0, down_after_ms=100)
    bench.config.resolve_hostnames, bench.settings.host = True, "first"
    bench.replicas[0].change(**first)
    bench.start().replicas[1].change(**second)
    bench.replicas[1].disconnect()
    bench.go(300)
    assert ("s_down" in bench.master.flag_names()) == down


def test_pause_of_the_process_starts_tilt_mode_in_which_nothing_enters_sdown() -> None:
    bench = Bench(0, 0, down_after_ms=100).start(tilt_period=500)
    bench.server.hang()
    bench.go(30)
    bench.env.spend(2001)
    assert bench.until("-tilt") in (500, 501)
    assert (len(bench.events["+tilt"]), bench.monitor.tilt.total) == (1, 1)
    assert [name for name in bench.names if name in ("-tilt", "+sdown")] == ["-tilt", "+sdown"]
    bench.go(300)
    assert len(bench.events["-tilt"]) == 1


def test_idle_sentinel_does_not_enter_tilt_mode() -> None:
    bench = Bench(0, 0).start()
    bench.monitor.remove("m", lambda _error: None)
    bench.go(3000)
    assert bench.monitor.tilt.beat()


def test_replies_that_arrived_during_a_delay_are_read_before_the_check() -> None:
    bench = Bench(0, 0, down_after_ms=100).start()
    for _ in range(2):
        bench.server.hang()
        bench.go(50)
        bench.env.spend(150)
        bench.go(0)
        bench.server.resume()
        bench.go(5)
    assert not bench.events["+sdown"]
    bench.server.hang()
    bench.go(50)
    bench.env.spend(150)
    assert bench.until("+sdown") == 1


@pytest.mark.parametrize(
    ("state", "reconnect_period", "after"),
    [
        ("hung", 10, 300),
        ("hung", 500, 500),
        ("errors", 10, None),
        ("healthy", 10, None),
        ("errors, then hung", 10, 600),
    ],
)
def test_silent_command_connection_is_replaced(state: str, reconnect_period: int, after: int | None) -> None:
    bench = Bench(0, 1, down_after_ms=400).start(min_link_reconnect_period=reconnect_period, publish_period=100)
    voter = bench.voters[0]
    if state == "hung":
        voter.hang()
    elif state != "healthy":
        voter.replies["PING"] = DENIED
    for elapsed in range(0, 800, 100):
        if elapsed == 400 and state == "errors, then hung":
            voter.hang()
        if after is None or elapsed <= after - 100:
            assert len(voter.attempts) == 1
        bench.go(100)
    assert (len(voter.attempts) > 1) == (after is not None)


@pytest.mark.parametrize(("silent", "reconnect_period", "after"), [(True, 10, 150), (True, 300, 300), (False, 10, 400)])
def test_subscription_without_messages_is_replaced(silent: bool, reconnect_period: int, after: int) -> None:
    bench = Bench(0, 0, down_after_ms=100)
    if silent:
        bench.server.replies["PUBLISH"] = 0
    bench.start(min_link_reconnect_period=reconnect_period, publish_period=50).go(after - 5)
    assert len(bench.server.commands("SUBSCRIBE")) == 1
    bench.go(60)
    assert len(bench.server.commands("SUBSCRIBE")) == 1 + silent


def test_timer_that_fires_first_after_a_pause_detects_it() -> None:
    bench = Bench(0, 0, down_after_ms=100).start()
    bench.env.spend(2001)
    bench.env.call_at(bench.master.link.timer_at, lambda: bench.names.append("next timer"))
    bench.go(0)
    assert bench.names[-2:] == ["+tilt", "next timer"]
