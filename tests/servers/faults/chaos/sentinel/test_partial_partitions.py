"""Strict mode with real processes in partial partitions. tests/servers/simulation/sentinel enumerates all of them."""

import subprocess
import sys
from pathlib import Path

import redis
from tests.servers.integration.sentinel.test_health import check_quorum, until_shown
from tests.support.console import get
from tests.support.limits import TIMEOUT_S
from tests.support.namespaces import network_or_skip
from tests.support.processes import wait_until
from tests.support.redis import STRICT, VALKEY, Fleet

from quorate.clients.sentinel import OutcomeUnknownError, execute_confirmed

METRICS_PORT = 9355
"""Each sentinel has its own address, so the port is free."""


def test_master_that_only_the_leader_reaches_is_replaced_and_one_without_replicas_is_reported(tmp_path: Path) -> None:
    with (
        network_or_skip(6) as network,
        Fleet(
            tmp_path,
            [STRICT] * 3,
            servers=VALKEY,
            down_after_ms=2000,
            lines=lambda _: [f"sentinel metrics-port {METRICS_PORT}"],
            place=lambda index: (network.host(index), network.prefix(index)),
        ) as fleet,
    ):
        nodes, old = [*fleet.servers, *fleet.sentinels], fleet.ready()
        for sentinel in fleet.sentinels:
            until_shown(lambda one=sentinel: check_quorum(one), "OK 3 usable")  # type: ignore[misc]
        with old.client(socket_timeout=None) as connection:
            execute_confirmed(connection.pipeline().set("key", "value"), timeout=TIMEOUT_S)
        leader = next(one for one in fleet.sentinels if "becomes the master" in one.log())
        network.cut(nodes.index(old), [index for index, one in enumerate(nodes) if one not in (old, leader)])
        new = fleet.switched(old, TIMEOUT_S)
        assert new.execute("GET", "key") == "value"

        def confirmed() -> bool:
            with fleet.master().client() as connection:
                try:
                    return bool(execute_confirmed(connection.pipeline().set("later", "value")))
                except OutcomeUnknownError, redis.RedisError:
                    return False

        wait_until(confirmed, TIMEOUT_S, "a write is confirmed")
        first, second = [index for index, one in enumerate(fleet.servers) if one is not old]
        network.cut(first, [second])
        for sentinel in fleet.sentinels:
            until_shown(lambda one=sentinel: str(one.execute("SENTINEL", "HEALTH")), "no-replication")  # type: ignore[misc]
        until_shown(lambda: check_quorum(leader), "NOFAILOVER", "no replica receives the master's writes")
        until_shown(lambda: get(f"http://{leader.host}:{METRICS_PORT}/metrics").text, 'cause="no-replication"')
        words = [sys.executable, "-m", "quorate", "status", "--timeout", "60", f"{leader.host}:{leader.port}"]
        assert subprocess.run(words, capture_output=True).returncode == 1
