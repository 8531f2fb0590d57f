"""A failover in a test cluster loses the writes that it loses with redis-sentinel (../safeguards.md)."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from redis import RedisError
from tests.support.clusters import running_cluster
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.recordings import Recording
from tests.support.redis import MASTER_NAME, REDIS, Address, Fleet, client

from quorate.testing import Sentinel

NEVER_MS = 600_000


def execute(address: Address, *command: str | int) -> Any:
    """Return the reply, or the exception."""
    with client(*address) as connection:
        try:
            return connection.execute_command(*command)
        except RedisError as error:
            return error


def replicas_of(sentinel: Address) -> list[dict[str, Any]]:
    return list(execute(sentinel, "SENTINEL SLAVES", MASTER_NAME))


def fail_over(sentinel: Address, old: Address) -> Address:
    """Run SENTINEL FAILOVER, and return the new master."""

    def master() -> Address:
        found = execute(sentinel, "SENTINEL MASTER", MASTER_NAME)
        return found["ip"], found["port"]

    wait_until(lambda: execute(sentinel, "SENTINEL", "FAILOVER", MASTER_NAME) == "OK", TIMEOUT_S, "it begins")
    wait_until(lambda: master() != old, TIMEOUT_S, "the master has changed")
    return master()


def old_master_gets_a_write(sentinel: Address, servers: list[Address]) -> object:
    """Return whether it acknowledges the write, and whether the write exists in the end."""
    old = servers[0]
    # The old master is demoted after four of these periods.
    execute(sentinel, "SENTINEL", "DEBUG", "PUBLISH-PERIOD", NEVER_MS)
    new = fail_over(sentinel, old)
    calls: list[int] = []

    def polled() -> bool:
        """Count the INFO calls other than ours. Each is a chance for the sentinel to demote the server."""
        info = execute(old, "INFO", "commandstats")
        if isinstance(info, RedisError):  # A demotion closes the connections.
            return False
        calls.append(info["cmdstat_info"]["calls"])
        return calls[-1] - calls[0] - len(calls) >= 3

    wait_until(polled, TIMEOUT_S, "the sentinel has polled the old master")
    acknowledged = execute(old, "SET", "late", 1) is True
    execute(sentinel, "SENTINEL", "DEBUG", "PUBLISH-PERIOD", 100)
    wait_until(lambda: execute(old, "EXISTS", "late") == 0, TIMEOUT_S, "the old master has the new one's data")
    return acknowledged, execute(new, "EXISTS", "late")


def preferred_replica_is_empty(sentinel: Address, servers: list[Address]) -> object:
    """Return whether the data survives."""
    old, complete, empty = servers
    execute(old, "SET", "key", 1)
    wait_until(lambda: execute(complete, "EXISTS", "key") == 1, TIMEOUT_S, "the replica has the key")
    # Two promotions replace both replication ids, as a restart does. The wrong user prevents the next sync.
    execute(empty, "CONFIG", "SET", "masteruser", "unknown", "masterauth", "wrong", "replica-priority", 1)
    for _ in range(2):
        execute(empty, "REPLICAOF", "NO", "ONE")
        execute(empty, "FLUSHALL")
        execute(empty, "REPLICAOF", *old)

    def noticed() -> bool:
        return any(row["slave-priority"] == 1 and row["master-link-status"] == "err" for row in replicas_of(sentinel))

    wait_until(noticed, TIMEOUT_S, "the sentinel has seen the replica")
    return execute(fail_over(sentinel, old), "EXISTS", "key")


@pytest.mark.parametrize("safeguards", [False, pytest.param(True, marks=pytest.mark.soak)])
@pytest.mark.parametrize("scenario", [old_master_gets_a_write, preferred_replica_is_empty])
def test_only_the_safeguards_differ_from_redis_sentinel(
    scenario: Callable[[Address, list[Address]], object], safeguards: bool, recording: Recording, tmp_path: Path
) -> None:
    def run(sentinel: Address, servers: list[Address]) -> object:
        execute(sentinel, "SENTINEL", "DEBUG", "INFO-PERIOD", 200, "TILT-PERIOD", 100)
        return scenario(sentinel, servers)

    def original() -> object:
        with Fleet(tmp_path, [REDIS], down_after_ms=NEVER_MS) as fleet:
            fleet.ready()
            return run(fleet.sentinels[0].address, [server.address for server in fleet.servers])

    config = {"down-after-milliseconds": NEVER_MS, **({"safeguards": True} if safeguards else {})}
    with running_cluster(sentinel=Sentinel(redis_nodes=3, config=config)) as cluster:
        found = run(cluster.sentinel.hosts[0], cluster.sentinel.redis.hosts)
    assert (found != recording.responses(original)) == safeguards
