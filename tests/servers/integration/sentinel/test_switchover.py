"""Planned failovers of real servers whose ACL denies CLIENT PAUSE.

tests/servers/simulation/sentinel has the same cases.
"""

import re
import threading
from pathlib import Path

import pytest
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.redis import MASTER_NAME, OURS, REDIS, VALKEY, Fleet

pytestmark = [pytest.mark.soak, pytest.mark.parametrize("kind", [REDIS, VALKEY])]


def monitored_fleet(folder: Path, kind: str, permissions: str) -> Fleet:
    lines = [f"sentinel auth-user {MASTER_NAME} watcher", f"sentinel auth-pass {MASTER_NAME} secret"]
    settings = {"user": f"watcher on >secret &* +@all {permissions}"}
    return Fleet(folder, [OURS], 1, kind, down_after_ms=6000, settings=settings, lines=lambda _kind: lines)


@pytest.mark.parametrize("permissions", ["-client|pause", "-client -config"])
def test_switchover_loses_no_write_and_needs_no_full_sync(kind: str, permissions: str, tmp_path: Path) -> None:
    with monitored_fleet(tmp_path, kind, permissions) as fleet:
        old, counts = fleet.ready(), []

        def write() -> None:
            while count := old.try_execute("INCR", "count"):
                counts.append(count)

        writer = threading.Thread(target=write, daemon=True)
        writer.start()
        wait_until(lambda: bool(fleet.servers[1].execute("GET", "count")), TIMEOUT_S, "writes reach the replica")
        assert fleet.sentinels[0].execute("SENTINEL", "FAILOVER", MASTER_NAME, "COORDINATED") == "OK"
        new = fleet.switched(old)
        fleet.ready()
        writer.join(TIMEOUT_S)
        assert int(new.execute("GET", "count")) >= counts[-1]
        assert new.info("stats")["sync_full"] == 0


def test_master_stays_if_the_replica_stalls(kind: str, tmp_path: Path) -> None:
    with monitored_fleet(tmp_path, kind, "-client|pause") as fleet, fleet.sentinels[0].events() as events:
        old = fleet.ready()
        fleet.servers[1].pause()
        assert old.execute("INCR", "count") == 1
        assert fleet.sentinels[0].execute("SENTINEL", "FAILOVER", MASTER_NAME, "COORDINATED") == "OK"
        events.wait_for("-failover-abort-slave-timeout")
        fleet.servers[1].resume()
        wait_until(lambda: old.info().get("role") == "master", TIMEOUT_S, "the old master takes writes again")
        assert fleet.ready().execute("GET", "count") == "1"


def test_lost_offsets_are_logged(kind: str, tmp_path: Path) -> None:
    with monitored_fleet(tmp_path, kind, "") as fleet:
        old, sentinel = fleet.ready(), fleet.sentinels[0]
        old.execute("ACL", "SETUSER", "watcher", "off")
        old.execute("CLIENT", "KILL", "USER", "watcher")
        old.execute("ACL", "SETUSER", "default", "-ping", "-info")
        new = fleet.switched(old)
        old.execute("SET", "lost", "x" * 10_000)
        old.execute("ACL", "SETUSER", "default", "+@all")
        wait_until(lambda: "are lost" in sentinel.log(), TIMEOUT_S, "the sentinel reports the loss")
        first, last = map(int, re.findall(r"from offset (\d+) to (\d+)", sentinel.log())[0])
        assert first == new.info()["second_repl_offset"]
        assert last - first > 10_000
