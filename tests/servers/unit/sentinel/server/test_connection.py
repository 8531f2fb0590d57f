"""Client connections: reply order, backpressure, and every way in which a connection closes."""

import pytest
from tests.servers.unit.sentinel.client_bench import Bench

from quorate.servers.sentinel.commands import dispatch
from quorate.servers.sentinel.config.model import SentinelConfig
from quorate.servers.sentinel.protocol.resp import Push, ReplyError, command
from quorate.servers.sentinel.server.connection import UNREAD_LONG_MAX, UNREAD_MAX, Client
from quorate.servers.sentinel.server.responses import CommandResult

VOTE = "sentinel is-master-down-by-addr 10.0.0.1 6379 7 " + "a" * 40


def test_vote_reply_waits_for_the_save_and_blocks_later_requests() -> None:
    bench = Bench()
    bench.env.go(100)
    bench.saved()
    voter, other = bench.client(), bench.client()
    voter.send("ping a", VOTE, "ping b", "ping c")
    assert voter.read_replies() == [b"a"]
    assert not voter.reading
    assert other.execute("ping") == ["PONG"]
    assert bench.saves
    bench.saved()
    assert voter.read_replies() == [[0, b"a" * 40, 7], b"b", b"c"]
    assert voter.reading


def test_reply_to_a_closed_connection_is_dropped() -> None:
    bench = Bench()
    voter = bench.client()
    voter.send(VOTE)
    voter.abort()
    bench.env.go()
    bench.saved()
    assert voter.read_replies() == []


def test_each_reply_uses_the_protocol_of_its_request() -> None:
    client = Bench().client()
    client.send(
        "sentinel get-master-addr-by-name x",
        "hello 3",
        "sentinel get-master-addr-by-name x",
        "hello 2",
        "client getname",
    )
    assert client.sent.startswith(b"*-1\r\n%6\r\n")
    assert client.sent.endswith(b"$-1\r\n")
    assert b"\r\n_\r\n" in client.sent


def test_requests_wait_while_writing_is_paused() -> None:
    bench = Bench()
    client = bench.client()
    client.handler.writing_paused()
    assert not client.reading
    client.handler.received(command("PING"))  # This request was already in flight.
    assert client.read_replies() == []
    client.handler.writing_resumed()
    bench.env.go()
    assert client.read_replies() == ["PONG"]
    assert client.reading


def test_expensive_requests_do_not_starve_other_clients(monkeypatch: pytest.MonkeyPatch) -> None:
    bench = Bench()
    greedy, other = bench.client(), bench.client()
    run = dispatch.run

    def expensive(client: Client, request: list[bytes]) -> CommandResult:
        bench.env.spend(8)
        return run(client, request)

    monkeypatch.setattr(bench.clients, "dispatch", expensive)
    beats: list[int] = []
    bench.env.call_soon(lambda: beats.append(len(greedy.read_replies())))
    greedy.send(*[f"ping {number}" for number in range(50)])
    assert not greedy.reading
    other.send("ping other")
    bench.env.go()
    assert len(beats) == 1
    assert beats[0] <= 3
    bench.env.go(1000)
    assert other.read_replies() == [b"other"]
    assert [*range(beats[0], 50)] == [
        int(str(reply, "ascii")) for reply in greedy.read_replies() if isinstance(reply, bytes)
    ]
    assert greedy.reading


def test_slow_subscriber_is_disconnected() -> None:
    bench = Bench()
    greedy, slow = bench.client(), bench.client()
    for client in (greedy, slow):
        client.execute("subscribe +tilt")
    greedy.unread = UNREAD_MAX + 1
    slow.unread = UNREAD_LONG_MAX + 1
    bench.channels.publish("+tilt", "x")
    assert (greedy.open, slow.open) == (False, True)
    bench.env.go(61_000)
    bench.channels.publish("+tilt", "x")
    assert not slow.open


def test_events_precede_the_reply_of_their_command() -> None:
    bench = Bench()
    client = bench.client()
    client.execute("hello 3", "psubscribe +monitor")
    client.send("sentinel monitor n 10.0.0.2 1 1")
    bench.saved()
    event, reply = client.read_replies()
    assert isinstance(event, Push)
    assert event == [b"pmessage", b"+monitor", b"+monitor", b"master n 10.0.0.2 1 quorum 1"]
    assert reply == "OK"


def test_each_matching_subscription_gets_a_message() -> None:
    bench = Bench()
    client, other = bench.client(), bench.client()
    client.execute("subscribe +sdown -sdown", "psubscribe ?sdown *")
    assert bench.channels.publish("+sdown", "master m") == 3
    assert client.read_replies() == [
        [b"message", b"+sdown", b"master m"],
        [b"pmessage", b"?sdown", b"+sdown", b"master m"],
        [b"pmessage", b"*", b"+sdown", b"master m"],
    ]
    assert other.read_replies() == []
    client.abort()
    bench.env.go()
    assert bench.channels.publish("+sdown", "master m") == 0
    assert (bench.channels.channels, bench.channels.patterns) == (0, 0)


# ---- Closing connections


def test_incomplete_request_times_out() -> None:
    bench = Bench()
    late, silent = bench.client(), bench.client()
    late.send(b"*1\r\n$4\r\nPI")
    bench.env.go(59_000)
    assert [late.open, silent.open] == [True, True]
    bench.env.go(2_000)
    assert [late.open, silent.open] == [False, True]


def test_steady_fragmented_stream_does_not_time_out() -> None:
    bench = Bench()
    client = bench.client()
    client.send(b"PI")
    for _ in range(30):
        bench.env.go(5_000)
        client.send(b"NG\r\nPI")
        assert client.read_replies() == ["PONG"]


def test_idle_timeout_spares_subscribers() -> None:
    bench = Bench(SentinelConfig(timeout_s=10))
    idle, busy, subscriber = bench.client(), bench.client(), bench.client()
    subscriber.execute("subscribe x")
    for _ in range(4):
        busy.execute("ping")
        bench.env.go(5_000)
    assert [idle.open, busy.open, subscriber.open] == [False, True, True]


def test_protocol_error_is_reported_after_earlier_replies() -> None:
    bench = Bench()
    client = bench.client()
    client.send("ping", b"*1\r\n:1\r\n", "ping")
    assert client.read_replies() == ["PONG", ReplyError("ERR Protocol error: expected '$', got ':'")]
    assert not client.open


def test_maxclients_is_enforced() -> None:
    bench = Bench(SentinelConfig(max_clients=1))
    first, second = bench.client(), bench.client()
    assert second.read_replies() == [ReplyError("ERR max number of clients reached")]
    assert not second.open
    bench.env.go()
    assert first.execute("ping") == ["PONG"]
    first.abort()
    bench.env.go()
    assert bench.client().execute("client id") == [2]


def test_protected_mode_requires_a_password_from_remote_hosts() -> None:
    bench = Bench(SentinelConfig(protected_mode=True))
    remote = bench.client("10.0.0.9")
    (error,) = remote.read_replies()
    assert isinstance(error, ReplyError)
    assert error.code == "DENIED"
    assert not remote.open
    assert bench.client().execute("acl setuser default >x") == ["OK"]
    assert bench.client("10.0.0.9").execute("auth x", "ping") == ["OK", "PONG"]


def test_client_pause_delays_all_commands() -> None:
    bench = Bench()
    client, other = bench.client(), bench.client()
    assert client.execute("client pause 1000", "ping") == ["OK"]
    other.send("ping")
    bench.env.go(999)
    assert (client.read_replies(), other.read_replies()) == ([], [])
    bench.env.go(1)
    assert (client.read_replies(), other.read_replies()) == (["PONG"], ["PONG"])


def test_client_kill_replies_before_closing_the_caller() -> None:
    bench = Bench()
    client, other = bench.client(), bench.client()
    assert client.execute("client kill type normal skipme no") == [2]
    assert (client.open, other.open) == (False, False)


def test_acl_change_disconnects_affected_clients() -> None:
    bench = Bench()
    admin, one, two = bench.client(), bench.client(), bench.client()
    admin.execute("acl setuser one on nopass allcommands allchannels", "acl setuser two on nopass allcommands &a*")
    one.execute("auth one x", "subscribe abc")
    two.execute("auth two x", "subscribe abc")
    admin.execute("acl setuser one resetchannels &b*")
    assert (one.open, two.open) == (False, True)
    admin.execute("acl deluser two")
    assert not two.open
    assert admin.open


def test_shutdown_sends_no_reply() -> None:
    bench = Bench()
    ended: list[bool] = []
    bench.clients.process.shut_down = lambda: ended.append(True)  # type: ignore[method-assign]
    client = bench.client()
    client.send("shutdown nosave", "ping")
    assert ended == [True]
    assert client.sent == b""
    assert not client.open
