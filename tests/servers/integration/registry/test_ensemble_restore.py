"""The bridge recovers after its ensemble is emptied or restored from a backup, and the catalog loses nothing.

Such an ensemble refuses a client that has seen a later zxid than its own.
"""

import asyncio
import json
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
from kazoo.client import KazooClient
from kazoo.exceptions import NoNodeError
from tests.support.consul_api import ConsulApi, index_of, ports
from tests.support.ensembles import OURS, Ensemble
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until
from tests.support.registry import Member, eventually, run_members

from quorate.common.time_units import MILLISECOND

pytestmark = pytest.mark.slow


@contextmanager
def connected(ensemble: Ensemble) -> Iterator[KazooClient]:
    client = KazooClient(ensemble.addresses, timeout=TIMEOUT_S)
    client.start(TIMEOUT_S)
    try:
        yield client
    finally:
        client.stop()
        client.close()


def register_as_curator(ensemble: Ensemble, port: int) -> None:
    with connected(ensemble) as client:
        client.ensure_path("/services/db/one")
        client.set("/services/db/one", json.dumps({"id": "one", "address": "10.0.0.9", "port": port}).encode())


def wait_until_published(ensemble: Ensemble, port: int) -> None:
    with connected(ensemble) as client:

        def is_published() -> bool:
            with suppress(NoNodeError):
                return bool(json.loads(client.get("/services/web/host:web")[0])["port"] == port)
            return False

        wait_until(is_published, TIMEOUT_S, f"port {port} is published")


@pytest.mark.parametrize("restored", [False, True], ids=["emptied", "restored"])
def test_bridge_follows_a_replaced_ensemble(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, restored: bool) -> None:
    monkeypatch.setattr("quorate.servers.registry.curator.ensemble._RECONNECT_TIMEOUT", 500 * MILLISECOND)

    async def main(_: Member, follower: Member) -> None:
        server, api, catalog = ensemble.members[0], ConsulApi(follower), follower.registry.catalog

        async def write(port: int) -> None:
            await asyncio.to_thread(register_as_curator, ensemble, port)
            await eventually(lambda: [instance.port for instance in catalog.instances("db")] == [port])
            await api.register(port)
            await asyncio.to_thread(wait_until_published, ensemble, port)

        await write(1)
        shutil.copytree(server.folder / "version-2", tmp_path / "copy")
        for port in range(100, 105):
            await write(port)
        web, db = [await api.send("GET", f"health/service/{name}")[1] for name in ("web", "db")]
        watch = api.send("GET", "health/service/db", index=str(index_of(db)))[1]
        server.kill()
        server.wipe()
        # Consul's clients do not depend on the ensemble.
        await api.register(2)
        if restored:
            shutil.copytree(tmp_path / "copy", server.folder / "version-2")
        await asyncio.to_thread(ensemble.start)

        # The instances of Curator's clients are those of the ensemble, and the others are those of the catalog.
        assert ports(await watch) == ([1] if restored else [])
        await asyncio.to_thread(wait_until_published, ensemble, 2)
        later = await api.send("GET", "health/service/web", index=str(index_of(web)))[1]
        assert ports(later) == [2]
        await write(3)

    with Ensemble([OURS], tmp_path) as ensemble:
        run_members(main, ensemble=ensemble.addresses)
