"""The size of a strict master's backlog. The operator has set 1,000 bytes, and a replica's buffer may have 100,000."""

import pytest
from tests.servers.unit.sentinel.monitor_bench import DENIED, Server
from tests.servers.unit.sentinel.strict_bench import StrictBench


def size(server: Server) -> int:
    return int(server.settings["repl-backlog-size"])


def stalled(**extra: object) -> StrictBench:
    """Return a leader whose only replica has hung for more than two of its polls."""
    bench = StrictBench(1, down_after_ms=400)
    bench.server.extra.update(extra)
    bench.start().replicas[0].hang()
    bench.go(150)
    assert size(bench.server) == 1000
    bench.go(160)
    return bench


@pytest.mark.parametrize(("memory", "expected"), [({}, 100_000), ({"maxmemory": 9000, "used_memory": 1000}, 4000)])
def test_backlog_grows_for_a_stalled_replica_within_the_limits(memory: dict[str, object], expected: int) -> None:
    server = stalled(**memory).server
    assert size(server) == expected
    assert server.settings["cluster-announce-hostname"].endswith(f".1000.{expected}")


@pytest.mark.parametrize(("changed", "expected"), [(False, 1000), (True, 5000)])
def test_backlog_returns_to_the_last_size_of_the_operator_after_a_while(changed: bool, expected: int) -> None:
    bench = stalled()
    bench.replicas[0].resume()
    bench.go(110)
    assert size(bench.server) == 100_000
    if changed:
        bench.server.settings["repl-backlog-size"] = "5000"
    bench.replicas[0].link_up = False
    bench.go(110)
    bench.skip(10_100)
    assert size(bench.server) == expected


def test_backlog_shrinks_at_once_if_memory_gets_short() -> None:
    bench = stalled()
    bench.server.extra.update(maxmemory=9000, used_memory=1000)
    bench.go(110)
    assert size(bench.server) == 4000


def test_backlog_does_not_grow_for_a_replica_that_has_ended_or_has_no_link() -> None:
    bench = StrictBench()
    bench.replicas[1].link_up = False
    bench.start().replicas[0].kill()
    bench.replicas[1].hang()
    bench.go(300)
    assert size(bench.server) == 1000


def test_backlog_grows_for_a_replica_whose_link_only_the_master_has_reported() -> None:
    bench = StrictBench(1)
    bench.replicas[0].link_up, bench.server.listed = False, [bench.replicas[0].address]
    bench.start().replicas[0].hang()
    bench.go(200)
    assert size(bench.server) == 100_000


@pytest.mark.parametrize(("written", "low", "high"), [(40, 1000, 1000), (56, 1400, 2400), (10**6, 100_000, 100_000)])
def test_backlog_holds_twice_the_writes_of_four_seconds(written: int, low: int, high: int) -> None:
    bench = StrictBench(0, down_after_ms=800).start()
    for _ in range(2):
        bench.server.offset += written
        bench.go(200)
    assert low <= size(bench.server) <= high
    assert len(bench.server.commands("CONFIG SET cluster")) == 1 + (low > 1000)


def test_next_leader_keeps_the_backlog_for_an_absent_replica_and_restores_that_of_a_replica() -> None:
    bench = StrictBench()
    for server in (bench.server, bench.replicas[1]):
        claim = f"quorate-0000000000000abc-1-{server.runid}.1000.4000"
        server.settings.update({"cluster-announce-hostname": claim, "repl-backlog-size": "4000"})
    bench.replicas[0].hang()
    bench.start().go(160)
    assert (size(bench.server), size(bench.replicas[1])) == (100_000, 1000)


def test_rejected_size_is_reported() -> None:
    bench = StrictBench(0).start()
    bench.server.change(offset=10**6, replies={"CONFIG SET": DENIED})
    bench.go(260)
    assert "it rejected CONFIG SET repl-backlog-size (NOPERM)" in bench.problems
