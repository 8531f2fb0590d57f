"""Strict mode with real servers: its set-up check, and SENTINEL RECOVER.

tests/servers/faults/chaos has the failovers.
"""

import re
from pathlib import Path

import pytest
import redis
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.redis import MASTER_NAME, OURS, REDIS, REDIS_8, STRICT, VALKEY, DataServer, Fleet, SentinelNode
from tests.support.snippets import snippet

from quorate.clients.sentinel import execute_confirmed

pytestmark = pytest.mark.parametrize(
    "kind", [VALKEY, pytest.param(REDIS, marks=pytest.mark.compat), pytest.param(REDIS_8, marks=pytest.mark.soak)]
)


def strict(folder: Path, kind: str, settings: dict[str, str]) -> Fleet:
    return Fleet(folder, [STRICT], 1, kind, settings=settings)


def test_server_that_any_client_can_replicate_is_reported(kind: str, tmp_path: Path) -> None:
    with strict(tmp_path, kind, {"user default": "on nopass ~* &* +@all"}) as fleet:
        expected = "the rules of its user 'default' must end with -psync -sync -config|rewrite -acl|save"
        wait_until(lambda: expected in fleet.sentinels[0].log(), TIMEOUT_S, "the sentinel reports the user")
        assert fleet.servers[0].execute("ACL", "GETUSER", "quorate-replica")[2:4] == ["passwords", []]


def test_documented_set_up_works_and_keeps_the_password_required(kind: str, tmp_path: Path) -> None:
    users = dict(re.findall(r"(user \S+) (.*)", snippet("servers/sentinel.md", "user default on", "text")))
    settings = {"requirepass": "CLIENT_PASSWORD", **users}
    master = DataServer(tmp_path / "master", kind, settings=settings)
    replica = DataServer(tmp_path / "replica", kind, settings=settings, master=master.address)
    lines = snippet("servers/sentinel.md", "sentinel known-replica", "text")
    assert "10.0.0.12 6379" in lines
    lines = lines.replace("10.0.0.12 6379", f"{replica.host} {replica.port}")
    monitor = f"sentinel monitor {MASTER_NAME} {master.host} {master.port} 1"
    sentinel = SentinelNode(tmp_path / "sentinel", OURS, [monitor, *lines.splitlines()])
    try:
        master.start(wait=False)
        replica.start(wait=False)
        wait_until(
            lambda: all("Ready to accept connections" in server.log() for server in (master, replica)),
            TIMEOUT_S,
            "the servers listen",
        )
        sentinel.start()
        wait_until(lambda: sentinel.log().count("+in-sync") >= 2, TIMEOUT_S, "both servers are in the set")
        with pytest.raises(redis.AuthenticationError):
            master.execute("GET", "key")
        with master.client(password="CLIENT_PASSWORD") as connection:
            assert connection.set("key", "value")
    finally:
        for node in (sentinel, replica, master):
            node.kill()


@pytest.mark.slow
def test_data_outlasts_a_restart_of_all_servers_until_the_operator_names_a_master(kind: str, tmp_path: Path) -> None:
    with strict(tmp_path, kind, {}) as fleet:
        (old, replica), (sentinel,) = fleet.servers, fleet.sentinels
        with fleet.ready().client(socket_timeout=None) as connection:
            pipeline = connection.pipeline()
            pipeline.set("key", "value")
            execute_confirmed(pipeline, timeout=TIMEOUT_S)
            with pytest.raises(redis.exceptions.NoPermissionError):
                connection.config_rewrite()  # It would save the password.
        replica.execute("SAVE")
        sentinel.pause()
        for server in fleet.servers:
            server.kill()
            server.start()
        sentinel.resume()
        wait_until(lambda: "SENTINEL RECOVER" in sentinel.log(), TIMEOUT_S, "the sentinel refuses to fail over")
        assert sentinel.master_address() == old.address
        assert (old.execute("GET", "key"), replica.execute("GET", "key")) == (None, "value")
        wait_until(
            lambda: sentinel.try_execute("SENTINEL", "RECOVER", MASTER_NAME, *replica.address) == "OK",
            TIMEOUT_S,
            "the sentinel accepts SENTINEL RECOVER",
        )
        assert fleet.switched(old) is fleet.ready() is replica
        assert old.execute("GET", "key") == "value"
