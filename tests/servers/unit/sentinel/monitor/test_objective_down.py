"""ODOWN: the queries to the other sentinels, and which replies count."""

import pytest
from tests.servers.unit.sentinel.monitor_bench import DENIED, OUTSIDER, Bench, change

from quorate.common.time_units import MILLISECOND
from quorate.servers.sentinel.config.model import Address
from quorate.servers.sentinel.protocol.resp import Value

QUERY = "SENTINEL is-master-down-by-addr"


@pytest.mark.parametrize(("quorum", "agreeing", "odown"), [(1, 0, True), (2, 0, False), (3, 1, False), (3, 2, True)])
def test_odown_needs_the_quorum(quorum: int, agreeing: int, odown: bool) -> None:
    bench = Bench(0, quorum=quorum).start()
    change(bench.voters[agreeing:], down=False)
    bench.fail_master()
    bench.go(50)
    assert ("o_down" in bench.flags(bench.server)) == odown
    assert bench.events["+odown"] == [f"master m 10.0.0.1 6379 #quorum {quorum}/{quorum}"] * odown
    assert not bench.events["-odown"]


def waiting(replicas: int = 0, **parameters: int) -> Bench:
    """Return a sentinel that has just seen ODOWN with a quorum of three, and waits for another leader."""
    bench = Bench(replicas, quorum=3).start(**parameters)
    bench.voters[0].leading = 1
    bench.server.hang()
    bench.until("+odown")
    return bench


def test_odown_ends_when_a_sentinel_of_the_quorum_sees_the_master_again() -> None:
    bench = waiting()
    bench.voters[1].down = False
    assert bench.until("-odown") <= 11
    assert (bench.flags(bench.server), bench.flags(bench.voters[1])) == ({"s_down"}, set())


def test_odown_and_the_queries_end_when_the_master_replies() -> None:
    bench = waiting()
    bench.server.resume()
    assert bench.flags(bench.server) == set()
    bench.voters[0].log.clear()
    bench.go(300)
    assert bench.voters[0].commands(QUERY) == []
    assert bench.sentinel(bench.voters[0]).leading_epoch == 0


def test_reply_expires_after_five_ask_periods() -> None:
    bench = waiting(ask_period=20)
    bench.voters[0].replies[QUERY] = DENIED
    assert bench.sentinel(bench.voters[0]).leader == bench.voters[0].runid
    assert 100 <= bench.until("-odown") <= 140
    assert bench.sentinel(bench.voters[0]).leader == ""


def test_vote_for_another_candidate_does_not_expire_into_an_abstention() -> None:
    bench = Bench().start(ask_period=20)
    bench.voters[0].choice, bench.voters[1].votes = OUTSIDER, False
    bench.force_failover()
    bench.go(600)
    assert not bench.events["+elected-leader"]


def test_plain_reply_does_not_erase_a_reported_vote() -> None:
    bench = Bench(0).start()
    change(bench.voters, choice=OUTSIDER)
    bench.fail_master()
    bench.until("-failover-abort-not-elected")
    bench.voters[0].leading = 1
    bench.go(200)
    assert (bench.sentinel(bench.voters[1]).leader, bench.sentinel(bench.voters[1]).leader_epoch) == (OUTSIDER, 1)


def test_odown_refreshes_the_offsets_of_the_replicas() -> None:
    bench = Bench(1).start()
    bench.replicas[0].offset, bench.voters[0].leading = 200, 1
    bench.fail_master()
    bench.go()
    assert bench.replica(bench.replicas[0]).report.offset == 200
    assert bench.master.o_down_at > bench.master.s_down_at


def test_queries_back_off_and_slow_down_after_ten_seconds() -> None:
    bench = Bench(0, 1, quorum=3, down_after_ms=4000)
    bench.config.current_epoch = 4
    bench.start().fail_master()
    bench.go(13_000)
    assert set(bench.voters[0].commands(QUERY)) == {f"{QUERY} 10.0.0.1 6379 4 *"}
    intervals = bench.voters[0].intervals(QUERY)
    assert (intervals[:6], intervals[-4:]) == ([10, 20, 40, 80, 100, 100], [200, 400, 800, 1000])


def test_queries_start_quickly_again_after_each_failure() -> None:
    bench = waiting()
    bench.go(300)
    bench.server.resume()
    bench.fail_master()
    bench.go(35)
    assert bench.voters[0].intervals(QUERY)[-2:] == [10, 20]


def test_vote_requests_replace_the_round_of_queries() -> None:
    bench = Bench(0).start()
    change(bench.voters, votes=False)
    bench.fail_master()
    bench.go(800)
    assert bench.voters[0].intervals(QUERY)[-3:] == [100] * 3


@pytest.mark.parametrize("reply", [DENIED, 1, b"\x01\x01\x01", [1, b"*"], [b"1", b"*", 0], [1, 1, 0], [1, b"*", b"0"]])
def test_malformed_reply_does_not_count(reply: Value) -> None:
    bench = Bench(0, 1).start()
    bench.voters[0].replies[QUERY] = reply
    bench.fail_master()
    bench.go(5)
    assert not bench.events["+odown"]


def test_leader_with_an_epoch_beyond_the_bound_is_not_waited_for() -> None:
    bench = Bench(0).start()
    bench.voters[0].leading = 1 << 62
    bench.fail_master()
    assert bench.until("+try-failover") < 100


def test_reply_about_the_old_master_does_not_count_for_the_new_one() -> None:
    bench = Bench(1, 3).start()
    early, late, leader = bench.voters
    early.leading, late.latency, leader.down = 1, 30 * MILLISECOND, False
    bench.fail_master()
    bench.go()
    assert bench.flags(early) == {"master_down"}
    bench.switch(bench.replicas[0])
    assert (bench.sentinel(early).leader, bench.sentinel(early).leading_epoch) == ("", 0)
    bench.go(50)
    assert bench.flags(early) == bench.flags(late) == bench.flags(bench.replicas[0]) == set()


def test_reply_of_a_forgotten_sentinel_is_ignored() -> None:
    bench = Bench(0, 1, quorum=2)
    bench.add_master("other", Address("10.0.0.7", 1), down_after_ms=30_000)
    bench.start().voters[0].latency = 30 * MILLISECOND
    bench.fail_master()
    forgotten = bench.sentinel(bench.voters[0])
    bench.monitor.reset("m", lambda _count: None)
    bench.go(50)
    assert "master_down" not in forgotten.flag_names()


def test_there_is_no_odown_in_tilt_mode() -> None:
    bench = Bench(0).start()
    change(bench.voters, down=False)
    bench.fail_master()
    assert bench.ask() == (1, "*", 0)
    bench.tilt()
    change(bench.voters, down=True)
    bench.go(50)
    assert (bench.events["+odown"], bench.ask()) == ([], (0, "*", 0))


def test_healthy_or_unknown_master_is_not_reported_as_down() -> None:
    bench = Bench().start()
    assert bench.ask(5) == (0, "*", 0)
    replies: list[object] = []
    bench.monitor.is_master_down("10.0.0.2", 6379, 5, OUTSIDER, lambda *reply: replies.append(reply))
    assert (replies, bench.config.current_epoch) == ([(0, "*", 0)], 0)
