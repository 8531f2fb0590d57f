"""The choice of a strict master's successor: it must have every write that any replica may have acknowledged."""

from typing import Any

import pytest
from tests.servers.unit.sentinel.monitor_bench import HISTORY
from tests.servers.unit.sentinel.strict_bench import StrictBench, at, member

from quorate.servers.sentinel.monitor.strict.in_sync_set import InSyncSet

State = dict[str, Any]
OTHER = "b" * 40
ABSENT: State = {"running": False}
LOADING: State = {"loading": True}
BROKEN: State = {"offset": 1, "extra": {"master_repl_offset": 120}}
"""A replica that has lost its data after it had reached offset 120."""
RESTARTED: State = {"runid": "new"}
"""A server that has restarted from a snapshot with the position 100."""


def failing(first: State, second: State, recorded: State, floor: int = 0) -> StrictBench:
    """Return a new leader that finds its master restarted. ``recorded`` has the set's fields for the first replica."""
    bench = StrictBench(down_after_ms=4000)
    bench.initial = bench.initial.updated([member(bench.replicas[0], **recorded)])._replace(floor=at(floor))
    bench.replicas[0].change(**first)
    bench.replicas[1].change(**second)
    bench.server.restart()
    return bench.start()


@pytest.mark.parametrize(
    ("first", "second", "recorded", "chosen", "floor", "other_stays"),
    [
        ({}, {}, {}, 0, 100, True),
        ({}, {"priority": 1}, {}, 1, 100, True),
        ({"priority": 0}, {}, {}, 1, 100, True),
        ({"priority": 200, "offset": 101}, {}, {}, 0, 101, True),
        ({"offset": 999, "replid": OTHER}, {}, {"foreign": OTHER}, 1, 100, True),
        (BROKEN | {"replid": OTHER}, {}, {"foreign": OTHER}, 1, 100, True),
        (ABSENT, {}, {"ceiling": at(100)}, 1, 100, False),
        ({"offset": 90}, {}, {"ceiling": at(150)}, 1, 100, True),
        (LOADING, {}, {"ceiling": at(100)}, 1, 100, False),
        (LOADING, {}, {"ceiling": at(100), "loading": True}, 1, 100, False),
        ({"extra": {"async_loading": 1}}, {}, {"ceiling": at(100), "loading": True}, 1, 100, False),
        (BROKEN, {"offset": 120}, {"ceiling": at(100), "loading": True}, 1, 120, False),
        (RESTARTED | {"offset": 150}, {}, {"ceiling": at(150)}, 0, 150, False),
        (
            RESTARTED | {"master": None, "replid": OTHER, "replid2": HISTORY, "branched_at": 151},
            {},
            {"ceiling": at(150)},
            0,
            150,
            False,
        ),
    ],
)
def test_successor_reaches_the_highest_bound(
    first: State, second: State, recorded: State, chosen: int, floor: int, other_stays: bool
) -> None:
    bench = failing(first, second, recorded)
    expected = [member(bench.replicas[1]), member(bench.replicas[0], foreign=recorded.get("foreign", ""))][chosen]
    assert (bench.view.master, bench.view.floor) == (member(bench.replicas[chosen]), at(floor))
    assert (f"m {expected.host} 6379" not in bench.events["-in-sync"]) == other_stays
    assert (expected in bench.view.replicas) >= other_stays
    assert bench.announced == bench.replicas[chosen].address


@pytest.mark.parametrize(
    ("first", "recorded", "floor", "reason"),
    [
        ({}, {}, 101, "no replica has all acknowledged writes; SENTINEL"),
        ({"priority": 0, "offset": 101}, {}, 0, "can be promoted: 10.0.0.2:6379 has replica-priority 0; the sentinels"),
        (ABSENT, {}, 0, "may have acknowledged writes, and is not available"),
        (ABSENT, {"ceiling": at(101)}, 0, "no replica has all"),
        (ABSENT, {"ceiling": at(50), "loading": True}, 0, "may have acknowledged writes, and is not available"),
        (RESTARTED, {}, 0, "may have acknowledged writes, and has lost its data"),
        ({"master": None}, {}, 0, "may have acknowledged writes, and has lost its data"),
        (BROKEN, {}, 0, "may have acknowledged writes, and has lost its data"),
        (BROKEN, {"ceiling": at(50), "loading": True}, 0, "no replica has all"),
        (LOADING, {}, 0, "may have acknowledged writes, and is loading its data; the sentinels try again"),
        (LOADING | {"offset": 150}, {"ceiling": at(150)}, 0, "and 10.0.0.2:6379 is loading its data; the sentinels"),
        (RESTARTED | {"offset": 149}, {"ceiling": at(150)}, 0, "no replica has all"),
        (RESTARTED | {"offset": 150, "replid": OTHER}, {"ceiling": at(150)}, 0, "no replica has all"),
        (RESTARTED | BROKEN | {"offset": 150}, {"ceiling": at(150)}, 0, "no replica has all"),
    ],
)
def test_no_server_is_promoted_if_a_write_may_be_missing(
    first: State, recorded: State, floor: int, reason: str
) -> None:
    bench = failing(first, {}, recorded, floor)
    assert bench.view == bench.initial._replace(epoch=2)
    assert reason in bench.blocker
    assert "promote" not in bench.steps()


@pytest.mark.parametrize(
    ("state", "recorded", "steps"),
    [
        (LOADING, {"ceiling": at(100), "loading": True}, "claim freeze"),
        (LOADING, {"ceiling": at(100)}, "claim"),
        ({}, {"ceiling": at(100), "loading": True}, "claim unpause detach promote"),
        ({}, {"ceiling": at(100)}, "claim detach promote"),
        (RESTARTED | {"master": None, "offset": 150}, {"ceiling": at(150)}, "claim refuse admit"),
    ],
)
def test_each_kind_of_server_gets_its_fence(state: State, recorded: State, steps: str) -> None:
    bench = failing(state, {}, recorded)
    assert bench.steps(bench.replicas[0]) == steps


def test_running_master_is_not_its_own_successor() -> None:
    bench = StrictBench(0)
    bench.initial = InSyncSet(1, member(bench.server), (), at(50))
    assert bench.start().blocker == "no-replica the in-sync set has no replica"
