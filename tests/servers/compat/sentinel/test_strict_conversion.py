"""The conversion of running servers to strict mode, and the addition of a replica, as sentinel.md describes."""

from pathlib import Path

import pytest
import redis
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.redis import MASTER_NAME, OURS, REDIS, STRICT, STRICT_RULES, VALKEY, DataServer, Fleet, why_no
from tests.support.snippets import snippet

from lab.simulation.sentinel.persistence import SENTINEL_PASSWORD
from quorate.clients.sentinel import execute_confirmed


def test_running_servers_are_converted_and_get_another_replica(tmp_path: Path) -> None:
    if reason := why_no(REDIS):
        pytest.skip(reason)
    with Fleet(tmp_path, [OURS], 1, down_after_ms=30_000) as fleet:
        master, (sentinel,) = fleet.ready(), fleet.sentinels
        master.execute("SET", "key", "value")
        with pytest.raises(redis.ResponseError, match="needs 'auth-user quorate-sentinel'"):
            sentinel.execute("SENTINEL", "SET", MASTER_NAME, "consistency", "strict")
        for server in fleet.servers:
            for name, rules in STRICT_RULES.items():
                server.execute("ACL", "SETUSER", name, *rules.split())
        values = {"NAME": MASTER_NAME, "PASSWORD": SENTINEL_PASSWORD}
        command = snippet("servers/sentinel.md", "SENTINEL SET NAME auth-user", "text")
        sentinel.execute(*[values.get(word, word) for word in command.split()])
        wait_until(lambda: sentinel.log().count("+in-sync") == 2, TIMEOUT_S, "both servers are in the set")

        users = {f"user {name}": rules for name, rules in STRICT_RULES.items()}
        added = DataServer(tmp_path / "added", REDIS, master.host, (), users, master.address)
        fleet.servers.append(added)
        added.start()
        sentinel.execute("SENTINEL", "ADD-REPLICA", MASTER_NAME, *added.address)
        assert fleet.ready() is master
        assert added.execute("GET", "key") == "value"
        assert added.execute("CONFIG", "GET", "masterauth")[1] not in sentinel.log()


def test_replica_joins_by_dual_channel_replication(tmp_path: Path) -> None:
    if reason := why_no(VALKEY):
        pytest.skip(reason)
    with Fleet(tmp_path, [STRICT], 1, VALKEY, settings={"dual-channel-replication-enabled": "yes"}) as fleet:
        with fleet.ready().client(socket_timeout=None) as connection:
            pipeline = connection.pipeline()
            pipeline.set("key", "value")
            execute_confirmed(pipeline, timeout=TIMEOUT_S)
        master, replica = fleet.servers
        assert "dedicated RDB channel" in master.log()
        master.kill()
        assert fleet.switched(master) is replica
        assert replica.execute("GET", "key") == "value"
