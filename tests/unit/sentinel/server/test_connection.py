"""A client's connection: the order of answers, what holds them back, and every way in which it ends."""

import pytest
from tests.unit.sentinel.client_bench import Bench

from quorate.sentinel.commands import dispatch
from quorate.sentinel.config.model import SentinelConfig
from quorate.sentinel.protocol.resp import Push, ReplyError, command
from quorate.sentinel.server.connection import UNREAD_LONG_MAX, UNREAD_MAX, Client
from quorate.sentinel.server.responses import CommandResult

VOTE = "sentinel is-master-down-by-addr 10.0.0.1 6379 7 " + "a" * 40


def test_a_vote_is_answered_when_it_is_durable_and_holds_back_what_follows() -> None:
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


def test_an_answer_for_a_client_that_is_gone_is_dropped() -> None:
    bench = Bench()
    voter = bench.client()
    voter.send(VOTE)
    voter.abort()
    bench.env.go()
    bench.saved()
    assert voter.read_replies() == []


def test_each_answer_has_the_protocol_of_its_moment() -> None:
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


def test_nothing_is_run_for_a_client_that_does_not_read() -> None:
    bench = Bench()
    client = bench.client()
    client.handler.writing_paused()
    assert not client.reading
    client.handler.received(command("PING"))  # it was on its way
    assert client.read_replies() == []
    client.handler.writing_resumed()
    bench.env.go()
    assert client.read_replies() == ["PONG"]
    assert client.reading


def test_dear_requests_of_one_client_leave_room_for_others(monkeypatch: pytest.MonkeyPatch) -> None:
    bench = Bench()
    greedy, other = bench.client(), bench.client()
    run = dispatch.run

    def dear(client: Client, request: list[bytes]) -> CommandResult:
        bench.env.spend(8)
        return run(client, request)

    monkeypatch.setattr(bench.clients, "dispatch", dear)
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
        int(str(answer, "ascii")) for answer in greedy.read_replies() if isinstance(answer, bytes)
    ]
    assert greedy.reading


def test_a_subscriber_that_does_not_read_is_dropped() -> None:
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


def test_events_come_before_the_answer_of_the_command_that_caused_them() -> None:
    bench = Bench()
    client = bench.client()
    client.execute("hello 3", "psubscribe +monitor")
    client.send("sentinel monitor n 10.0.0.2 1 1")
    bench.saved()
    event, answer = client.read_replies()
    assert isinstance(event, Push)
    assert event == [b"pmessage", b"+monitor", b"+monitor", b"master n 10.0.0.2 1 quorum 1"]
    assert answer == "OK"


def test_a_channel_and_a_pattern_bring_one_message_each() -> None:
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


# ---- how it ends


def test_a_request_that_stays_incomplete_ends_the_connection() -> None:
    bench = Bench()
    late, silent = bench.client(), bench.client()
    late.send(b"*1\r\n$4\r\nPI")
    bench.env.go(59_000)
    assert [late.open, silent.open] == [True, True]
    bench.env.go(2_000)
    assert [late.open, silent.open] == [False, True]


def test_a_steady_stream_may_be_cut_anywhere() -> None:
    bench = Bench()
    client = bench.client()
    client.send(b"PI")
    for _ in range(30):
        bench.env.go(5_000)
        client.send(b"NG\r\nPI")
        assert client.read_replies() == ["PONG"]


def test_idle_clients_are_closed_if_there_is_a_timeout_but_no_subscribers() -> None:
    bench = Bench(SentinelConfig(timeout_s=10))
    idle, busy, subscriber = bench.client(), bench.client(), bench.client()
    subscriber.execute("subscribe x")
    for _ in range(4):
        busy.execute("ping")
        bench.env.go(5_000)
    assert [idle.open, busy.open, subscriber.open] == [False, True, True]


def test_what_breaks_the_protocol_is_answered_in_its_turn() -> None:
    bench = Bench()
    client = bench.client()
    client.send("ping", b"*1\r\n:1\r\n", "ping")
    assert client.read_replies() == ["PONG", ReplyError("ERR Protocol error: expected '$', got ':'")]
    assert not client.open


def test_there_are_no_more_clients_than_allowed() -> None:
    bench = Bench(SentinelConfig(max_clients=1))
    first, second = bench.client(), bench.client()
    assert second.read_replies() == [ReplyError("ERR max number of clients reached")]
    assert not second.open
    bench.env.go()
    assert first.execute("ping") == ["PONG"]
    first.abort()
    bench.env.go()
    assert bench.client().execute("client id") == [2]


def test_protected_mode_wants_a_password_from_other_machines() -> None:
    bench = Bench(SentinelConfig(protected_mode=True))
    stranger = bench.client("10.0.0.9")
    (refusal,) = stranger.read_replies()
    assert isinstance(refusal, ReplyError)
    assert refusal.code == "DENIED"
    assert not stranger.open
    assert bench.client().execute("acl setuser default >x") == ["OK"]
    assert bench.client("10.0.0.9").execute("auth x", "ping") == ["OK", "PONG"]


def test_a_pause_holds_all_commands_until_it_ends() -> None:
    bench = Bench()
    client, other = bench.client(), bench.client()
    assert client.execute("client pause 1000", "ping") == ["OK"]
    other.send("ping")
    bench.env.go(999)
    assert (client.read_replies(), other.read_replies()) == ([], [])
    bench.env.go(1)
    assert (client.read_replies(), other.read_replies()) == (["PONG"], ["PONG"])


def test_clients_can_be_killed_and_the_one_that_asks_gets_its_answer() -> None:
    bench = Bench()
    client, other = bench.client(), bench.client()
    assert client.execute("client kill type normal skipme no") == [2]
    assert (client.open, other.open) == (False, False)


def test_without_its_user_a_client_has_to_go() -> None:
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


def test_shutdown_goes_without_an_answer() -> None:
    bench = Bench()
    ended: list[bool] = []
    bench.clients.process.shut_down = lambda: ended.append(True)  # type: ignore[method-assign]
    client = bench.client()
    client.send("shutdown nosave", "ping")
    assert ended == [True]
    assert client.sent == b""
    assert not client.open
