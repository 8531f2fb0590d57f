"""The bridge logs in to its ensemble with ``zookeeper.credentials``. Curator clients can read what it publishes."""

import asyncio
import json
from collections.abc import Iterator

import pytest
from kazoo.client import KazooClient
from kazoo.security import make_acl, make_digest_acl
from tests.support.limits import TIMEOUT_S
from tests.support.registry import call, eventually, run

from lab.simulation.registry.instances import register
from quorate.servers.registry.registry import Registry
from quorate.servers.registry.state.records import Instance

WEB = Instance("web", "w1", "n1", address="10.0.0.5", port=80)
OWNER = make_digest_acl("registry", "secret", all=True)
SECRET = "registry:secret"


@pytest.fixture
def owner(ensemble: str) -> Iterator[KazooClient]:
    """Yield a client with the bridge's credentials."""
    client = KazooClient(ensemble, timeout=TIMEOUT_S, auth_data=[("digest", SECRET)])
    client.start(TIMEOUT_S)
    try:
        yield client
        client.delete("/services", recursive=True)
    finally:
        client.stop()
        client.close()


def test_bridge_writes_below_a_protected_path(ensemble: str, owner: KazooClient) -> None:
    owner.create("/services", acl=[OWNER, make_acl("world", "anyone", read=True)])

    async def main(one: Registry, two: Registry) -> None:
        assert await call(register, two, WEB) is None
        while not await asyncio.to_thread(owner.exists, "/services/web/n1:w1"):  # noqa: ASYNC110
            await asyncio.sleep(0.01)

    run(main, ensemble, SECRET)
    # Curator clients have no credentials.
    anonymous = KazooClient(ensemble, timeout=TIMEOUT_S)
    anonymous.start(TIMEOUT_S)
    try:
        assert json.loads(anonymous.get("/services/web/n1:w1")[0])["address"] == "10.0.0.5"
    finally:
        anonymous.stop()
        anonymous.close()


def test_denied_bridge_says_so_and_the_catalog_works(
    ensemble: str, owner: KazooClient, caplog: pytest.LogCaptureFixture
) -> None:
    owner.create("/services", acl=[OWNER])

    async def main(one: Registry, two: Registry) -> None:
        await eventually(lambda: "is denied" in caplog.text)
        assert await call(register, two, WEB) is None
        assert two.catalog.instance(WEB.key) is not None

    run(main, ensemble)
