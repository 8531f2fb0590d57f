"""The optional removal of replicas and sentinels that stay down."""

import pytest
from tests.servers.unit.sentinel.monitor_bench import Bench


def evicting(sentinels: int = 2, **settings: object) -> Bench:
    """Return a sentinel whose first check finds a replica and a sentinel that have been down for 600 ms."""
    limits: dict[str, object] = {"forget_replicas_after_ms": 500, "forget_sentinels_after_ms": 500}
    bench = Bench(2, sentinels, quorum=9, down_after_ms=400, **limits | settings).start()
    bench.replicas[0].kill()
    bench.voters[0].kill()
    return bench


def remaining(bench: Bench, after: int = 1060) -> tuple[int, int]:
    bench.go(after)
    return len(bench.saved.replicas), len(bench.saved.sentinels)


@pytest.mark.parametrize(
    ("replicas_after", "sentinels_after", "expected"), [(500, 0, (1, 2)), (0, 500, (2, 1)), (700, 700, (2, 2))]
)
def test_instances_are_removed_after_their_limit(
    replicas_after: int, sentinels_after: int, expected: tuple[int, int], caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO")
    bench = evicting(forget_replicas_after_ms=replicas_after, forget_sentinels_after_ms=sentinels_after)
    assert remaining(bench) == expected
    assert caplog.text.count("removed") == 4 - sum(expected)
    if expected == (2, 2):
        assert remaining(bench, 1000) == (1, 1)
        attempts = len(bench.replicas[0].attempts), len(bench.voters[0].attempts)
        bench.go(1300)
        assert (len(bench.replicas[0].attempts), len(bench.voters[0].attempts)) == attempts


def test_half_of_the_sentinels_never_forgets_the_other_half() -> None:
    bench = evicting(3)
    bench.voters[1].kill()
    assert remaining(bench) == (1, 3)


def test_replica_that_the_master_lists_and_sentinel_that_sends_hellos_are_kept() -> None:
    bench = evicting()
    bench.report(bench.server, listed=[bench.replicas[0].address])
    bench.go(900)
    bench.hello(bench.voters[0])
    assert remaining(bench, 160) == (2, 2)


@pytest.mark.parametrize("reason", ["master down", "failover", "tilt"])
def test_nothing_is_removed_while_the_view_is_in_doubt(reason: str) -> None:
    bench = evicting()
    bench.go(500)
    if reason == "master down":
        bench.server.kill()
    elif reason == "failover":
        bench.replicas[1].obeys = False
        bench.force_failover()
    else:
        bench.tilt()
    assert remaining(bench, 560) == (2, 2)
