"""Ordinary operations in strict mode with real servers: upgrades, long loads, stalls, and the way back.

down-after-milliseconds is long unless a test needs a timeout, so that a stalled machine causes no failover.
"""

import os
import shlex
from collections.abc import Callable
from itertools import permutations
from pathlib import Path

import pytest
import redis
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.redis import MASTER_NAME, REDIS, REDIS_8, STRICT, VALKEY, DataServer, Fleet
from tests.support.snippets import snippet

pytestmark = pytest.mark.parametrize(
    "kind",
    [
        pytest.param(VALKEY, marks=pytest.mark.slow),
        pytest.param(REDIS, marks=pytest.mark.soak),
        pytest.param(REDIS_8, marks=pytest.mark.soak),
    ],
)

NEVER_MS = 120_000
SNAPSHOTS = {"save": "3600 1"}


def until(condition: Callable[[], object], what: str) -> None:
    wait_until(lambda: bool(condition()), TIMEOUT_S, what)


def write(master: DataServer, key: str, timeout_ms: int = TIMEOUT_S * 1000) -> int:
    """Write a key, and return the number of replicas that have acknowledged it."""
    with master.client(single_connection_client=True, socket_timeout=None) as connection:
        connection.set(key, "value")
        return int(connection.wait(1, timeout_ms))


def set_down_after(fleet: Fleet, milliseconds: int) -> None:
    fleet.sentinels[0].execute("SENTINEL", "SET", MASTER_NAME, "down-after-milliseconds", milliseconds)


def until_attached(fleet: Fleet) -> DataServer:
    """Wait for the conditions of the documented procedure, and return the master."""
    (sentinel,) = fleet.sentinels

    def attached() -> bool:
        master = sentinel.master_address()
        linked = master and all(one.follows(master) for one in fleet.servers if one.address != master)
        return bool(linked and sentinel.try_execute("SENTINEL", "CKQUORUM", MASTER_NAME))

    until(attached, "all replicas are linked, and a failover is possible")
    return fleet.master()


def documented_commands(mark: str) -> list[list[str]]:
    """Return the commands of a listing in sentinel.md, for servers that had no credentials."""
    values = {"NAME": MASTER_NAME, "USER": "", "PASSWORD": ""}
    lines = snippet("servers/sentinel.md", mark, "text").strip().splitlines()
    return [[values.get(word, word) for word in shlex.split(line)] for line in lines]


def test_documented_upgrade_and_return_to_the_default_mode(kind: str, tmp_path: Path) -> None:
    """The servers have no persistence, so the procedure alone keeps the data."""
    with Fleet(tmp_path, [STRICT], 2, kind, down_after_ms=NEVER_MS) as fleet:
        (sentinel,), old = fleet.sentinels, until_attached(fleet)
        assert write(old, "key")

        def moved() -> bool:
            if sentinel.master_address() != old.address:
                return True
            sentinel.try_execute("SENTINEL", "FAILOVER", MASTER_NAME)
            return False

        for node in (*fleet.servers[1:], old, sentinel):
            if node is old:
                until(moved, "the master has handed over")
                until_attached(fleet)
            node.stop()
            node.start()
            master = until_attached(fleet)
        assert [server.execute("GET", "key") for server in fleet.servers] == ["value"] * 3

        (switch,) = documented_commands("consistency default")
        sentinel.execute(*switch)
        for command in documented_commands("ACL DELUSER"):
            for server in fleet.servers:
                server.execute(*command)
        assert not any("quorate-" in node.config.read_text().replace(str(node.folder), "") for node in fleet.servers)
        assert "quorate-sentinel" not in sentinel.config.read_text()
        replica = next(server for server in fleet.servers if server is not master)
        replica.stop()
        replica.start()
        until(lambda: replica.follows(master.address), "a restarted replica attaches by itself")
        assert replica.execute("GET", "key") == "value"


def test_master_that_restarts_from_its_snapshot_after_its_replicas_stays_the_master(kind: str, tmp_path: Path) -> None:
    with Fleet(tmp_path, [STRICT], 1, kind, down_after_ms=NEVER_MS, settings=SNAPSHOTS) as fleet:
        (sentinel,), (master, replica) = fleet.sentinels, fleet.servers
        assert write(until_attached(fleet), "key")
        start = len(sentinel.log())
        replica.stop()
        until(lambda: f"{replica.port} has no link" in sentinel.log()[start:], "the replica has a ceiling")
        master.execute("SET", "unconfirmed", "value")
        master.stop()
        master.start()
        until(lambda: f"{master.port} becomes the master" in sentinel.log()[start:], "the master is accepted")
        replica.start()
        assert until_attached(fleet) is master
        until(lambda: replica.execute("MGET", "key", "unconfirmed") == ["value"] * 2, "the replica has all writes")


@pytest.mark.soak
@pytest.mark.parametrize("order", list(permutations(range(3))), ids=str)
def test_rolling_restart_without_waiting(kind: str, order: tuple[int, ...], tmp_path: Path) -> None:
    """This needs a leader that reacts within one restart, so a stalled machine can make it fail."""
    with Fleet(tmp_path, [STRICT], 2, kind, down_after_ms=NEVER_MS, settings=SNAPSHOTS) as fleet:
        assert write(until_attached(fleet), "key")
        for index in order:
            fleet.servers[index].stop()
            fleet.servers[index].start()
        assert until_attached(fleet).execute("GET", "key") == "value"


def test_failover_leaves_a_loading_replica_behind_that_confirms_nothing(kind: str, tmp_path: Path) -> None:
    settings = {"loading-process-events-interval-bytes": "1024", "repl-timeout": "600"}
    with Fleet(tmp_path, [STRICT], 2, kind, down_after_ms=NEVER_MS, settings=settings) as fleet:
        (sentinel,), (old, complete, loading) = fleet.sentinels, fleet.servers
        with until_attached(fleet).client(socket_timeout=None) as connection:
            connection.mset({f"key{number}": os.urandom(1100) for number in range(10_000)})
        loading.kill()
        (loading.folder / "dump.rdb").unlink(missing_ok=True)
        with loading.config.open("a") as config:
            config.write("key-load-delay 50000\n")  # The load would take 500 s.
        start = len(sentinel.log())
        loading.start(wait=False)
        until(lambda: f"{loading.port} is loading" in sentinel.log()[start:], "the replica has a ceiling")
        assert write(old, "confirmed")
        # Otherwise, the order that demotes the old master could wait in its socket, and run when it resumes.
        old.execute("ACL", "SETUSER", "quorate-sentinel", "off")
        old.execute("CLIENT", "KILL", "USER", "quorate-sentinel")
        old.pause()
        set_down_after(fleet, 500)
        until(lambda: sentinel.master_address() == complete.address, "the complete replica is the master")
        set_down_after(fleet, NEVER_MS)
        assert loading.info("persistence")["loading"] == 1

        sentinel.kill()
        old.resume()
        loading.execute("CONFIG", "SET", "key-load-delay", 0)
        until(lambda: loading.info("persistence").get("loading") == 0, "the load has ended")
        assert write(old, "late", 1000) == 0
        old.execute("ACL", "SETUSER", "quorate-sentinel", "on")
        sentinel.start()
        assert until_attached(fleet) is complete
        assert write(complete, "new")
        until(
            lambda: loading.execute("MGET", "confirmed", "late", "new") == ["value", None, "value"], "it has caught up"
        )


@pytest.mark.soak
def test_stalled_replica_needs_no_full_sync(kind: str, tmp_path: Path) -> None:
    """This needs a short down-after-milliseconds, so a stalled machine can make it fail."""
    with Fleet(tmp_path, [STRICT], 2, kind, down_after_ms=3000, settings={"repl-backlog-size": "1mb"}) as fleet:
        (sentinel,), (master, _, stalled) = fleet.sentinels, fleet.servers
        assert write(until_attached(fleet), "key")
        before = master.info("stats")["sync_full"]
        stalled.pause()
        until(lambda: f"-in-sync {MASTER_NAME} {stalled.host} {stalled.port}" in sentinel.log(), "it has left")
        with master.client() as connection:
            connection.mset({f"key{number}": os.urandom(100_000) for number in range(200)})
        stalled.resume()
        until(lambda: stalled.try_execute("DBSIZE") == 201, "the replica has caught up")
        assert master.info("stats")["sync_full"] == before
        until(lambda: master.info()["repl_backlog_size"] == 1 << 20, "the backlog has its configured size")


def test_replica_that_cannot_save_or_has_priority_0_is_never_promoted(kind: str, tmp_path: Path) -> None:
    settings = {**SNAPSHOTS, "replica-ignore-disk-write-errors": "yes"}
    with Fleet(tmp_path, [STRICT], 2, kind, down_after_ms=NEVER_MS, settings=settings) as fleet:
        (sentinel,), (master, full, barred) = fleet.sentinels, fleet.servers
        assert write(until_attached(fleet), "key")

        def until_reason(text: str) -> None:
            until(lambda: text in str(sentinel.execute("SENTINEL", "HEALTH")), f"the health check says {text!r}")

        barred.execute("CONFIG", "SET", "replica-priority", 0)
        with pytest.raises(redis.ResponseError, match="replica-priority 0"):
            sentinel.execute("SENTINEL", "RECOVER", MASTER_NAME, *barred.address)
        (full.folder / "dump.rdb").unlink(missing_ok=True)
        (full.folder / "dump.rdb").mkdir()
        full.execute("BGSAVE")
        until(lambda: not full.responds(), "the replica replies MISCONF")
        set_down_after(fleet, 500)
        until_reason(f"{full.port} is down")
        until_reason(f"{barred.port} has replica-priority 0")
        with pytest.raises(redis.ResponseError, match="NOFAILOVER"):
            sentinel.execute("SENTINEL", "CKQUORUM", MASTER_NAME)
        with pytest.raises(redis.ResponseError, match=r"NOGOODSLAVE|INPROG"):
            sentinel.execute("SENTINEL", "FAILOVER", MASTER_NAME)

        start = len(sentinel.log())
        master.kill()
        until(lambda: "-failover-abort-no-good-slave" in sentinel.log()[start:], "the failover is aborted")
        assert [server.info()["role"] for server in (full, barred)] == ["slave"] * 2
        assert sentinel.log().count("becomes the master") == 1
        barred.execute("CONFIG", "SET", "replica-priority", 1)
        (full.folder / "dump.rdb").rmdir()
        full.execute("SAVE")
        assert fleet.switched(master).execute("GET", "key") == "value"
