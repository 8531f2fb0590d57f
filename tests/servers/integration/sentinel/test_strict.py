"""Strict mode with real servers: its set-up check, and SENTINEL RECOVER.

tests/servers/faults/chaos has the failovers.
"""

import re
from pathlib import Path

import pytest
import redis
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT, wait_until
from tests.support.redis import MASTER_NAME, REDIS, REDIS_8, STRICT, VALKEY, DataServer, Fleet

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


def test_documented_users_keep_the_password_required(kind: str, tmp_path: Path) -> None:
    users = dict(re.findall(r"^    (user \S+) (.*)$", (ROOT / "docs/servers/sentinel.md").read_text(), re.MULTILINE))
    assert "user default" in users
    server = DataServer(tmp_path / "server", kind, settings={"requirepass": "CLIENT_PASSWORD", **users})
    server.start(wait=False)
    try:
        wait_until(lambda: "Ready to accept connections" in server.log(), TIMEOUT_S, "the server listens")
        with pytest.raises(redis.AuthenticationError):
            server.execute("GET", "key")
        with server.client(password="CLIENT_PASSWORD") as connection:
            assert connection.set("key", "value")
    finally:
        server.kill()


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
