"""The registry recovers after its ensemble is wiped or restored from a backup.

Such an ensemble refuses a client that has seen a later zxid than its own.
"""

import asyncio
import json
import shutil
from pathlib import Path

import pytest
from kazoo.client import KazooClient
from tests.support.consul_api import ConsulApi, index_of, ports
from tests.support.ensembles import OURS, Ensemble
from tests.support.registry import TIMEOUT, call, fresh, member, stop

from quorate.common.environment import MILLISECOND
from quorate.registry.catalog.records import Node
from quorate.registry.registry import Registry
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment


def test_member_rejoins_a_wiped_ensemble(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.registry.catalog.ensemble._RECONNECT_TIMEOUT", 500 * MILLISECOND)

    async def main(ensemble: Ensemble) -> None:
        server = ensemble.members[0]
        registry = Registry(
            AsyncioEnvironment(asyncio.get_running_loop()), [(server.host, server.client_port)], "m1", "127.0.0.1:1"
        )
        registry.start()
        await fresh(registry)
        server.kill()
        server.wipe()
        await asyncio.to_thread(server.start)
        await fresh(registry)
        while not registry.members.alive:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        await stop(registry)

    with Ensemble([OURS], tmp_path) as ensemble:
        asyncio.run(asyncio.wait_for(main(ensemble), TIMEOUT))


def register_as_curator(ensemble: Ensemble, port: int) -> None:
    client = KazooClient(ensemble.addresses, timeout=TIMEOUT)
    client.start(TIMEOUT)
    try:
        client.ensure_path("/services/db/one")
        client.set("/services/db/one", json.dumps({"id": "one", "address": "10.0.0.9", "port": port}).encode())
    finally:
        client.stop()
        client.close()


def test_members_and_watchers_follow_a_restored_backup(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.registry.catalog.ensemble._RECONNECT_TIMEOUT", 500 * MILLISECOND)
    paths = ("health/service/web", "health/service/db", "event/list", "query")

    async def main(ensemble: Ensemble) -> None:
        server = ensemble.members[0]
        env, servers = AsyncioEnvironment(asyncio.get_running_loop()), [(server.host, server.client_port)]
        old = member(env, servers, "m1", "/services")
        first = ConsulApi(old)

        async def write(number: int) -> None:
            await asyncio.to_thread(register_as_curator, ensemble, number)
            await first.register(number)
            assert await call(old.change_node, "host", lambda _: Node("host", address=f"10.0.0.{number}")) == ""
            assert (await first.send("PUT", "event/fire/deploy")[1]).status == 200
            assert (
                await first.send("POST", "query", {"Name": f"q{number}", "Service": {"Service": "web"}})[1]
            ).status == 200

        await fresh(old)
        await write(1)
        shutil.copytree(server.folder / "version-2", tmp_path / "copy")
        for port in range(100, 150):
            await first.register(port)
        await write(2)
        shown = {path: str(index_of(await first.send("GET", path)[1])) for path in paths}
        waiting = [first.send("GET", path, index=index, stale="")[1] for path, index in shown.items()]
        server.kill()
        server.wipe()
        shutil.copytree(tmp_path / "copy", server.folder / "version-2")
        await asyncio.to_thread(server.start)
        await fresh(old)
        assert old.catalog.nodes()["host"].address == "10.0.0.1"
        web, db, events, queries = responses = await asyncio.gather(*waiting)
        assert ports(web) == ports(db) == [1]
        assert len(json.loads(events.body)) == len(json.loads(queries.body)) == 1

        # The watchers move to a member that never saw the lost changes.
        new = member(env, servers, "m2", "/services")
        second = ConsulApi(new)
        await fresh(new)
        await write(3)
        web, db, events, queries = [
            await second.send("GET", path, index=str(index_of(response)))[1]
            for path, response in zip(paths, responses, strict=True)
        ]
        assert ports(web) == ports(db) == [3]
        assert len(json.loads(events.body)) == len(json.loads(queries.body)) == 2
        assert old.catalog.all() == new.catalog.all()
        await stop(old)
        await stop(new)

    with Ensemble([OURS], tmp_path) as ensemble:
        asyncio.run(asyncio.wait_for(main(ensemble), 2 * TIMEOUT))
