"""Quorate and redis-sentinel report the same fields for the same servers, in the same order and with equal values."""

import time
from collections.abc import Callable
from pathlib import Path

import pytest
from tests.support.processes import wait_until
from tests.support.redis import OURS, REDIS, Fleet, SentinelNode, why_no

TIMES = {
    "link-pending-commands",
    "last-ping-sent",
    "last-ok-ping-reply",
    "last-ping-reply",
    "s-down-time",
    "o-down-time",
    "info-refresh",
    "role-reported-time",
    "last-hello-message",
    "master-link-down-time",
    "slave-repl-offset",
}
"""The time-dependent fields, of which only the position is compared."""

State = list[list[tuple[str, str]]]


def _shown(maps: list[dict[str, str]]) -> State:
    found = [[(name, "" if name in TIMES else value) for name, value in one.items()] for one in maps]
    return sorted(found)


def _same(fleet: Fleet, what: Callable[[SentinelNode], list[dict[str, str]]]) -> None:
    """Wait until both sentinels report the same state. They observe changes at different times."""
    seen: list[State] = []

    def agreed() -> bool:
        seen[:] = [_shown(what(sentinel)) for sentinel in fleet.sentinels]
        return seen[0] == seen[1]

    deadline = time.monotonic() + 30
    while not agreed():
        assert time.monotonic() < deadline, f"\nours     {seen[0]}\noriginal {seen[1]}"
        time.sleep(0.1)


@pytest.mark.skipif(bool(why_no(REDIS)), reason=why_no(REDIS))
def test_reported_state_matches(tmp_path: Path) -> None:
    # With this quorum, no failover can start.
    with Fleet(tmp_path, [OURS, REDIS], quorum=3) as fleet:
        master = fleet.ready()
        _same(fleet, lambda sentinel: [sentinel.master()])
        _same(fleet, SentinelNode.replicas)
        ours, theirs = (sentinel.sentinels()[0] for sentinel in fleet.sentinels)
        assert list(ours) == list(theirs)
        assert {
            name: value for name, value in ours.items() if name in ("flags", "voted-leader", "voted-leader-epoch")
        } == {
            "flags": "sentinel",
            "voted-leader": "?",
            "voted-leader-epoch": "0",
        }

        lost = next(server for server in fleet.servers if server is not master)
        lost.kill()
        for sentinel in fleet.sentinels:
            wait_until(
                lambda one=sentinel: any("s_down" in found["flags"] for found in one.replicas()),  # type: ignore[misc]
                30,
                "the replica is marked down",
            )
        _same(fleet, SentinelNode.replicas)

        master.kill()
        for sentinel in fleet.sentinels:
            wait_until(lambda one=sentinel: "s_down" in one.master()["flags"], 30, "the master is marked down")  # type: ignore[misc]
        _same(fleet, lambda sentinel: [sentinel.master()])
        _same(fleet, SentinelNode.replicas)
