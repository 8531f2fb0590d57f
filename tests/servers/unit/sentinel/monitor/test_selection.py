"""The replicas that may be promoted, and their order."""

import pytest
from tests.servers.unit.sentinel.monitor_bench import DENIED, HISTORY, Bench

from quorate.servers.sentinel.config.model import Address
from quorate.servers.sentinel.monitor.replicas.selection import candidates

OTHER = "b" * 40
EMPTY = {"keys": False, "link_up": False, "link_down_s": -1, "offset": 1, "replid": OTHER}
"""A replica that has not finished its first sync."""
SEPARATED = {"link_up": False, "link_down_s": 12}
"""A replica that has lost its master more than ten times down-after-milliseconds ago."""
FROM_AOF = {"link_up": False, "link_down_s": -1, "offset": 1, "replid": OTHER}
"""A replica that has restarted with keys, but without its place in the master's stream."""


def promoted(offset: int, **changes: object) -> dict[str, object]:
    """Return the state of a server that left the master's stream at ``offset``, and has been written to since."""
    state = {"master": None, "replid": "c" * 40, "replid2": HISTORY, "branched_at": offset + 1, "offset": 999}
    return state | changes


def ranking(bench: Bench) -> list[int]:
    """Return the indexes of the candidates."""
    hosts = [replica.host for replica in bench.replicas]
    return [hosts.index(one.address.ip) for one in candidates(bench.master, bench.monitor.parameters, bench.env.now())]


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        ({}, {}, [0, 1]),
        ({"runid": "B"}, {"runid": "a"}, [1, 0]),
        ({"runid": ""}, {}, [1, 0]),
        ({}, {"offset": 101}, [1, 0]),
        ({"offset": 101}, {"priority": 99}, [1, 0]),
        ({"priority": 0}, {}, [1]),
        ({"loading": True}, {}, [1]),
        ({"running": False}, {}, [1]),
        ({"replies": {"INFO": DENIED}}, {}, [1]),
        ({"replies": {"SUBSCRIBE": DENIED}}, {}, [1]),
        (SEPARATED, SEPARATED | {"link_down_s": 10}, [1]),
        (EMPTY, EMPTY, []),
        (FROM_AOF | {"priority": 1}, {}, [1, 0]),
        ({"master": Address("10.0.0.9", 1), "replid": OTHER, "offset": 101}, {}, [1, 0]),
        ({"link_up": False, "link_down_s": 1}, {}, [0, 1]),
        ({"replid": OTHER}, {}, [0, 1]),
        ({"master": None, "offset": 999}, {}, [1, 0]),
        ({}, promoted(101), [1, 0]),
        (promoted(100), {}, [1, 0]),
        (promoted(101, replid2=OTHER), {}, [1, 0]),
        (FROM_AOF, promoted(50), [1, 0]),
        (FROM_AOF, promoted(50, extra={"total_net_repl_input_bytes": 0}), [0, 1]),
        (FROM_AOF, promoted(50, replid2="d" * 40), [0, 1]),
        (FROM_AOF | {"replid2": HISTORY}, promoted(50), [0, 1]),
        (promoted(50), promoted(60), [1, 0]),
    ],
)
def test_candidates_and_their_order(first: dict[str, object], second: dict[str, object], expected: list[int]) -> None:
    bench = Bench(2, 0)
    bench.replicas[0].change(**first)
    bench.replicas[1].change(**second)
    assert ranking(bench.start()) == expected


@pytest.mark.parametrize(
    ("protect_data", "first", "second", "expected"),
    [
        (False, EMPTY, {}, [1]),
        (False, EMPTY, EMPTY, [0, 1]),
        (False, EMPTY, SEPARATED, [1]),
        (False, SEPARATED, SEPARATED, []),
        (False, SEPARATED, {}, [1]),
        (False, EMPTY, {"loading": True}, []),
        (True, EMPTY, SEPARATED, []),
    ],
)
def test_lack_of_data_does_not_prevent_a_recovery_without_protect_data(
    protect_data: bool, first: dict[str, object], second: dict[str, object], expected: list[int]
) -> None:
    bench = Bench(2, 0, down_after_ms=100, protect_data=protect_data)
    bench.replicas[0].change(**first)
    bench.replicas[1].change(**second)
    bench.start().fail_master()
    assert ranking(bench) == expected


def test_strict_mode_never_selects_a_replica_without_data() -> None:
    bench = Bench(1, 0, down_after_ms=100)
    bench.replicas[0].change(**EMPTY)
    bench.start().fail_master()
    bench.settings.strict = True
    assert ranking(bench) == []


@pytest.mark.parametrize(("down_after_ms", "ping_period", "after"), [(100, 1000, 125), (1000, 20, 101)])
def test_replica_that_does_not_reply_to_ping_is_excluded(down_after_ms: int, ping_period: int, after: int) -> None:
    bench = Bench(1, 0, down_after_ms=down_after_ms).start(ping_period=ping_period)
    bench.replicas[0].hang()
    assert after - 3 <= bench.until(lambda: not ranking(bench)) <= after


@pytest.mark.parametrize(("down", "after"), [(False, 600), (True, 250)])
def test_replica_with_an_old_info_is_excluded(down: bool, after: int) -> None:
    bench = Bench(1, 0, down_after_ms=100).start(info_period=200, ping_period=50)
    bench.replicas[0].replies["INFO"] = DENIED
    if down:
        bench.server.kill()
    assert after - 3 <= bench.until(lambda: not ranking(bench)) <= after


@pytest.mark.parametrize("demoted", [False, True])
def test_time_since_the_failure_of_the_master_does_not_count_as_separation(demoted: bool) -> None:
    bench = Bench(2, 0, down_after_ms=100).start(info_period=500)
    if demoted:
        bench.report(bench.server, master=Address("10.0.0.9", 1))
        bench.until("+sdown")
    else:
        bench.fail_master()
        bench.go(1100)
    bench.report(bench.replicas[0], link_up=False, link_down_s=3)
    bench.report(bench.replicas[1], link_up=False, link_down_s=2)
    assert ranking(bench) == [1]


@pytest.mark.parametrize("reason", ["restart", "master role"])
def test_replica_ranks_last_once_it_may_have_other_data(reason: str) -> None:
    bench = Bench(2, 0)
    bench.replicas[0].priority = 1
    bench.start()
    if reason == "restart":
        bench.reboot(bench.replicas[0])
    else:
        bench.report(bench.replicas[0], master=None)
    assert ranking(bench) == [1, 0]
