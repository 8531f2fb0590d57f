"""The assessment of whether a failover is possible in the default mode."""

import pytest
from tests.servers.unit.sentinel.monitor_bench import Bench

from quorate.errors import StorageError
from quorate.servers.sentinel.protocol.master_health import Blocker, MasterHealth


def health(bench: Bench) -> MasterHealth:
    return bench.monitor.health(bench.master)


def test_healthy_deployment_has_no_problem() -> None:
    assert health(Bench().start()) == MasterHealth("m", False, None, (), (), ())


@pytest.mark.parametrize(
    ("quorum", "dead", "missing"),
    [(2, 1, []), (4, 1, ["quorum"]), (2, 2, ["majority"]), (3, 2, ["quorum", "majority"])],
)
def test_failover_needs_the_quorum_and_the_majority(quorum: int, dead: int, missing: list[str]) -> None:
    bench = Bench(1, 3, quorum=quorum, down_after_ms=100).start()
    for voter in bench.voters[:dead]:
        voter.kill()
    bench.until("+sdown")
    cause, reason = health(bench).blocker or ("", "")
    assert cause == ("no-quorum" if missing else "")
    assert [word for word in ("quorum", "majority") if word in reason] == missing


def test_unwritable_file_is_a_problem_but_blocks_no_failover() -> None:
    bench = Bench(1).start()
    bench.disk_error = StorageError("full")
    bench.monitor.flush_config(lambda _error: None)
    bench.go(100)
    assert health(bench).blocker is None
    assert "cannot write its file" in health(bench).problems()[0]


@pytest.mark.parametrize("cause", ["tilt", "no-replica"])
def test_blocker_has_its_cause(cause: str) -> None:
    bench = Bench(1).start()
    if cause == "tilt":
        bench.tilt()
    bench.report(bench.replicas[0], priority=0)
    blocker = health(bench).blocker
    assert blocker is not None
    assert blocker.cause == cause
    assert "is known" not in blocker.reason


def test_master_without_replicas_cannot_be_replaced() -> None:
    assert health(Bench(0).start()).blocker == Blocker("no-replica", "no replica is known")


def test_failover_is_overdue_five_seconds_after_sdown() -> None:
    bench = Bench(1, 1, down_after_ms=2000).start(info_period=2500)
    bench.voters[0].down = False
    bench.fail_master()
    bench.go(4990)
    assert health(bench).blocker is None
    bench.go(20)
    assert health(bench).blocker == Blocker("delayed", "10.0.0.1:6379 is down, and has not been replaced")


def test_disconnected_and_silent_servers_are_down() -> None:
    bench = Bench(3, down_after_ms=100).start()
    bench.replicas[0].hang()
    bench.until("+sdown")
    bench.replicas[1].kill()
    bench.go()
    assert health(bench).down == ("10.0.0.2:6379", "10.0.0.3:6379")


@pytest.mark.parametrize("down", ["", "replica", "master"])
def test_replica_is_detached_after_a_minute_without_a_link_to_a_working_master(down: str) -> None:
    bench = Bench(3, 0, down_after_ms=100).start(tilt_trigger=100_000)
    unlinked, foreign, attached = bench.replicas
    bench.settings.failover_timeout_ms = 100_000
    unlinked.link_up, foreign.master = False, attached.address
    bench.env.spend(60_001)
    bench.go(2)
    if down:
        (bench.server if down == "master" else foreign).kill()
        bench.until("+sdown")
    expected = {"": ("10.0.0.2:6379", "10.0.0.3:6379"), "replica": ("10.0.0.2:6379",), "master": ()}
    assert health(bench).detached == expected[down]
