"""The sessions of a strict leader: which servers it claims, and how it treats errors and silence."""

import pytest
from tests.servers.unit.sentinel.monitor_bench import DENIED, Server
from tests.servers.unit.sentinel.strict_bench import StrictBench, can_log_in, member

from quorate.common.time_units import MILLISECOND
from quorate.errors import RemoteProtocolError
from quorate.servers.sentinel.protocol.resp import ReplyError, Value

OURS = "0000000000000abc"


def claimed_by(server: Server, group: str, epoch: int = 1) -> None:
    server.settings["cluster-announce-hostname"] = f"quorate-{group}-{epoch}-{server.runid}"


@pytest.mark.parametrize(
    ("group", "epoch", "problem"),
    [(OURS, 2, None), (OURS, 3, ""), ("def", 1, "other sentinels have managed it"), ("def", 3, "other sentinels")],
)
def test_server_of_a_later_leader_or_another_group_gets_no_order(group: str, epoch: int, problem: str | None) -> None:
    bench = StrictBench(0)
    claimed_by(bench.server, group, epoch)
    bench.server.password_hash = "#old"
    bench.start().go(100)
    assert bench.steps() == ("claim:1 admit:1" if problem is None else "")
    assert problem in bench.problems if problem else not bench.problems
    assert len(bench.server.commands("ACL USERS")) == 1
    assert bench.blocker.startswith("unusable-master") == bool(problem)


@pytest.mark.parametrize("owner", ["master", "replica"])
def test_unclaimed_server_is_left_to_the_group_that_has_the_master(owner: str) -> None:
    bench = StrictBench()
    rival = bench.server if owner == "master" else bench.replicas[1]
    claimed_by(bench.server, OURS)
    claimed_by(rival, "def")
    rival.latency = 2 * MILLISECOND
    bench.start().go(100)
    assert ("claim" in bench.steps(bench.replicas[0])) == (owner == "replica")
    assert ("10.0.0.2:6379 cannot be used: it is left to the sentinels" in bench.problems) == (owner == "master")


def test_new_leader_waits_at_most_a_second_for_the_epochs_of_the_other_servers() -> None:
    bench = StrictBench(down_after_ms=2000)
    bench.replicas[0].hang()
    claimed_by(bench.replicas[1], OURS)
    assert bench.start().steps() == "claim:3"
    assert 980 < bench.until(lambda: "claim:1" in bench.steps()) < 1020


@pytest.mark.parametrize("seen", [False, True])
def test_recover_takes_the_servers_from_another_group_only_once(seen: bool) -> None:
    bench = StrictBench(1)
    for server in (bench.server, *bench.replicas):
        claimed_by(server, "def")
    bench.start()
    if not seen:
        claimed_by(bench.server, "123")
    replies = bench.recover(bench.server)
    bench.go(20)
    assert (replies, can_log_in(bench.replicas[0], bench.server)) == ([None], True)
    bench.env.transactions.clear()
    claimed_by(bench.server, "def")
    bench.server.sockets[-1].abort()
    bench.go(30)
    assert bench.steps(bench.server) == ""


def test_server_with_two_addresses_is_claimed_once() -> None:
    bench = StrictBench()
    bench.initial = bench.initial._replace(replicas=bench.initial.replicas[:1])
    bench.replicas[1].runid = bench.replicas[0].runid
    assert bench.start().steps(bench.replicas[1]) == ""
    assert bench.problems == "10.0.0.3:6379 cannot be used: it is the same server as 10.0.0.2:6379"


@pytest.mark.parametrize(
    ("command", "reply", "problem"),
    [
        ("AUTH", ReplyError("WRONGPASS x"), "the user quorate-sentinel cannot log in with auth-pass (WRONGPASS)"),
        ("INFO", DENIED, "it rejected INFO"),
        ("INFO", b"role:master", "its INFO has no run_id"),
        ("ACL USERS", [], "its file lacks the line"),
        ("ACL GETUSER", [b"flags", [b"on"], b"passwords", [b"saved"]], "without a password"),
        ("CLIENT KILL", DENIED, "it rejected CLIENT KILL (NOPERM)"),
        ("EXEC", [ReplyError("ERR secret")], "it rejected CONFIG SET (ERR)"),
        ("EXEC", ["OK"], "it rejected MULTI or EXEC"),
        ("EXEC", 1, "it rejected MULTI or EXEC"),
        ("CONFIG GET", ReplyError("LOADING"), ""),
    ],
)
def test_unfit_server_is_reported_and_tried_again_later(command: str, reply: Value, problem: str) -> None:
    bench = StrictBench(0, down_after_ms=8000)
    bench.server.replies[command] = reply
    bench.start().server.replies.clear()
    assert problem in bench.problems if problem else not bench.problems
    assert "admit" not in bench.steps()
    assert bench.until(lambda: "admit" in bench.steps()) // 20 == (49 if problem else 4)


def test_problem_is_reported_once_a_minute_and_explains_a_blocker_while_it_lasts() -> None:
    bench = StrictBench(1)
    bench.initial = bench.initial._replace(replicas=())
    bench.replicas[0].replies["PING"] = ReplyError("NOAUTH")
    bench.replicas[0].replies["AUTH"] = ReplyError("BUSY")
    problem = "10.0.0.2:6379 cannot be used: the user quorate-sentinel cannot log in with auth-pass"
    for pause, count in ((50_000, 1), (10_100, 2)):
        (bench.start() if count == 1 else bench).skip(pause)
        assert bench.problems.splitlines() == [problem] * count
    assert bench.blocker.endswith(f"has no replica ({problem})")
    del bench.replicas[0].replies["PING"]
    bench.skip(3000)
    assert bench.blocker.endswith("has no replica")


def test_new_connection_is_claimed_again_before_any_order() -> None:
    bench = StrictBench(0, down_after_ms=4000).settled()
    bench.server.sockets[-1].abort()
    assert 10 <= bench.until(lambda: bench.steps() == "claim:1 admit:1") <= 12
    assert bench.view.master == member(bench.server)


def test_session_without_a_reply_is_replaced() -> None:
    bench = StrictBench(1, down_after_ms=400).settled()
    replica = bench.replicas[0]
    session = replica.sockets[-1]
    replica.hang()
    assert 1050 < bench.until(lambda: not session.open) < 1250


def test_reply_without_a_request_is_a_protocol_error() -> None:
    with pytest.raises(RemoteProtocolError, match="no request was pending"):
        StrictBench(0).start().server.sockets[-1].push("OK")


def test_connection_that_opens_after_the_end_of_the_term_is_closed_unused() -> None:
    bench = StrictBench(0, down_after_ms=4000).settled()
    bench.server.change(latency=20 * MILLISECOND, log=[])
    bench.server.sockets[-1].abort()
    bench.go(15)
    bench.monitor.set_consistency(bench.master, False)
    bench.go(50)
    assert (len(bench.server.sockets), bench.server.commands()) == (3, [])


def test_invalid_agreed_value_is_reported() -> None:
    bench = StrictBench(0)
    bench.initial = bench.initial._replace(epoch=-1)
    assert bench.start().problems.startswith("the agreed in-sync set is invalid")


def test_session_logs_in_with_auth_pass() -> None:
    assert set(StrictBench(0).start().server.commands("AUTH")) == {"AUTH quorate-sentinel secret"}


def test_session_follows_a_name_to_its_new_address() -> None:
    bench = StrictBench(0)
    bench.config.resolve_hostnames, bench.settings.host, bench.dns["first"] = True, "first", ["10.0.0.1"]
    bench.initial = bench.initial._replace(master=member(bench.server)._replace(host="first"))
    bench.start().dns["first"] = ["10.0.0.9"]
    moved = Server(bench.env, "10.0.0.9", 6379, bench.server.runid)
    bench.server.sockets[0].abort()
    bench.go(120)
    assert (bench.server.sockets, bench.steps(moved)) == ([], "claim admit")


def test_second_address_of_a_claimed_server_is_refused() -> None:
    bench = StrictBench(0).settled()
    twin = Server(bench.env, "10.0.0.9", 6379, bench.server.runid)
    bench.monitor.add_replica(bench.master, twin.host, twin.port, lambda _error: None)
    bench.go(60)
    assert (bench.steps(), "it is the same server" in bench.problems) == ("", True)


def test_replaced_leader_closes_its_session() -> None:
    bench = StrictBench(0)
    claimed_by(bench.server, OURS, 3)
    assert len(bench.start().server.sockets) == 3


def test_recover_takes_back_a_server_that_another_group_had_taken_from_this_leader() -> None:
    bench = StrictBench(1).settled()
    for server in (bench.server, *bench.replicas):
        claimed_by(server, "def")
        server.sockets[-1].abort()
    bench.go(20)
    replies = bench.recover(bench.server)
    bench.until(lambda: replies == [None], 20)


def test_server_gets_no_second_info_request_before_its_reply() -> None:
    bench = StrictBench(0).start()
    bench.server.hang()
    bench.go(160)
    bench.server.log.clear()
    bench.server.resume()
    assert len(bench.server.commands("INFO")) == 1
