"""The voters of a strict master, as real processes: lost state, a rollback, and the loss of their majority."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.redis import MASTER_NAME, REDIS, STRICT, Fleet, SentinelNode, pairs, why_no

pytestmark = pytest.mark.skipif(bool(why_no(REDIS)), reason=why_no(REDIS))


def view(sentinel: SentinelNode) -> dict[str, Any]:
    return pairs(sentinel.try_execute("SENTINEL", "VOTERS", MASTER_NAME) or [])


def settled(sentinels: Sequence[SentinelNode]) -> str:
    """Wait until exactly these sentinels are the voters, and have a leader and a value. Return the group's id."""
    ids = sorted(sentinel.execute("SENTINEL", "MYID") for sentinel in sentinels)
    groups: set[str] = set()

    def condition() -> bool:
        views = [view(sentinel) for sentinel in sentinels]
        groups.clear()
        groups.update(one.get("group", "") for one in views)
        return len(groups) == 1 and all(
            one.get("voters") == ids and one["leader"] and one["version"] and not one["unreachable"] for one in views
        )

    wait_until(condition, TIMEOUT_S, "the sentinels are the voters")
    return groups.pop()


def remove_lines(sentinel: SentinelNode, *names: str) -> None:
    starts = tuple(f"sentinel {name} " for name in names)
    lines = sentinel.config.read_text().splitlines(keepends=True)
    sentinel.config.write_text("".join(line for line in lines if not line.startswith(starts)))


def test_voters_outlast_lost_files_a_rollback_and_a_lost_majority(tmp_path: Path) -> None:
    with Fleet(tmp_path, [STRICT] * 3, 1, down_after_ms=60_000) as fleet:
        first, second, third = fleet.sentinels
        group = settled(fleet.sentinels)
        master = fleet.ready()
        master.execute("SET", "key", "value")

        for sentinel, lost in ((first, ["agreement"]), (second, ["agreement", "myid"])):
            sentinel.kill()
            remove_lines(sentinel, *lost)
            sentinel.start()
            assert settled(fleet.sentinels) == group

        third.stop()
        remove_lines(third, "agreement", "consistency")
        third.restart_as(REDIS)
        assert settled([first, second]) == group
        report = f"sentinel {third.host}:{third.port} is a redis-sentinel"
        wait_until(lambda: report in first.log(), TIMEOUT_S, "the log names the redis-sentinel")
        third.kill()

        second.kill()
        remove_lines(second, "agreement")
        wait_until(lambda: "only 1 of 2 voters" in view(first).get("problem", ""), TIMEOUT_S, "there is no leader")
        assert first.execute("SENTINEL", "RESET-VOTERS", MASTER_NAME) == "OK"
        second.start()
        wait_until(
            lambda: first.try_execute("SENTINEL", "RECOVER", MASTER_NAME, *master.address) and view(first)["version"],
            TIMEOUT_S,
            "the new group takes over the servers",
        )
        assert settled([first, second]) != group
        assert fleet.ready() is master
        wait_until(lambda: fleet.servers[1].try_execute("GET", "key") == "value", TIMEOUT_S, "the replica has the data")
