"""The registry exports instances to Curator's znodes and imports Curator's instances.

test_curator_clients.py runs real Curator clients.
"""

import asyncio
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from kazoo.client import KazooClient
from tests.support.clusters import running_ensemble, servers_of
from tests.support.ensembles import OURS
from tests.support.limits import TIMEOUT_S
from tests.support.registry import call, eventually, run

from lab.simulation.registry.instances import heartbeat, register
from quorate.clients.zookeeper import Client, requests
from quorate.servers.registry.curator import bridge
from quorate.servers.registry.registry import Registry
from quorate.servers.registry.state.records import CRITICAL, PASSING, Check, Instance, Key
from quorate.servers.zookeeper.protocol.constants import Code

WEB = Instance("web", "w1", "n1", address="10.0.0.5", port=80, checks=(Check("c", status=PASSING),), source="consul")
CURATOR_KEY = Key("db", "d1", "addr-10-0-0-7")
CURATOR_NODE = {"name": "db", "id": "d1", "address": "10.0.0.7", "port": 5432, "serviceType": "DYNAMIC"}


@pytest.fixture(autouse=True)
def no_znodes(ensemble: str) -> None:
    """Delete what earlier tests have left. Each test has a new catalog."""
    client = KazooClient(ensemble, timeout=TIMEOUT_S)
    client.start(TIMEOUT_S)
    try:
        client.delete("/services", recursive=True)
    finally:
        client.stop()
        client.close()


async def connect(registry: Registry, ensemble: str) -> Client:
    connected = asyncio.Event()
    servers = servers_of(ensemble)
    client = Client(registry.env, servers, lambda _: connected.set())
    client.start()
    await connected.wait()
    return client


async def until(client: Client, path: str, predicate: Callable[[Any], bool]) -> Any:
    """Return the JSON at ``path`` once it satisfies ``predicate``. None stands for a missing znode."""
    while True:
        reply = await call(client.send, requests.get_data(path))
        found = json.loads(reply.value[0]) if reply.code == 0 else None
        if predicate(found):
            return found
        await asyncio.sleep(0.01)


async def settle(client: Client, registry: Registry) -> None:
    """Wait until the bridge has handled all earlier changes of the znodes and of the catalog."""
    name = f"marker-{registry.catalog.index}"
    assert await call(register, registry, WEB._replace(service=name)) is None
    await published(client, f"/services/{name}/n1:w1")
    await write(client, f"/services/{name}/d1", json.dumps(CURATOR_NODE).encode())
    await eventually(lambda: len(registry.catalog.instances(name)) == 2)


@pytest.mark.slow
def test_healthy_instances_are_exported(ensemble: str) -> None:
    async def main(one: Registry, two: Registry) -> None:
        client = await connect(one, ensemble)
        assert await call(register, one, WEB) is None
        exported = await until(client, "/services/web/n1:w1", bool)
        assert (exported["name"], exported["id"], exported["address"], exported["port"]) == (
            "web",
            "n1:w1",
            "10.0.0.5",
            80,
        )
        assert await call(register, two, WEB._replace(checks=(WEB.checks[0]._replace(status=CRITICAL),))) is None
        await until(client, "/services/web/n1:w1", lambda found: found is None)
        assert await call(heartbeat, one, WEB.key, "c") is None
        await until(client, "/services/web/n1:w1", bool)
        assert await call(register, one, WEB._replace(port=81)) is None
        await until(client, "/services/web/n1:w1", lambda found: found["port"] == 81)
        assert await call(one.deregister, WEB.key) is None
        await until(client, "/services/web/n1:w1", lambda found: found is None)
        # No exported instance was imported again as a Curator instance.
        await settle(client, two)
        assert two.catalog.instances("web") == ()
        client.stop()

    run(main, ensemble)


@pytest.mark.slow
def test_curator_instances_are_imported(ensemble: str) -> None:
    async def main(one: Registry, two: Registry) -> None:
        client = await connect(one, ensemble)
        data = json.dumps(CURATOR_NODE).encode()
        for path in ("/services", "/services/db"):
            assert (await call(client.send, requests.create(path, container=True))).code in (0, Code.NODE_EXISTS)
        assert (await call(client.send, requests.create("/services/db/d1", data, ephemeral=True))).code == 0
        await eventually(lambda: two.catalog.instances("db"))
        (found,) = two.catalog.instances("db")
        assert (found.key, found.address, found.port, found.health) == (CURATOR_KEY, "10.0.0.7", 5432, PASSING)
        index = two.catalog.index_of("db")

        # A client that reconnects recreates its znode. Watchers see no change.
        again = requests.create("/services/db/d1", data, ephemeral=True)
        await asyncio.gather(call(client.send, requests.delete("/services/db/d1")), call(client.send, again))
        await settle(client, two)
        assert two.catalog.index_of("db") == index

        refusal = await call(two.change, CURATOR_KEY, lambda found: found._replace(override="DOWN"))
        assert "only that API can change it" in refusal
        client.stop()
        await eventually(lambda: not two.catalog.instances("db"))
        (marker,) = two.catalog.on_node(CURATOR_KEY.node)
        assert await call(two.deregister, marker.key) is None
        assert CURATOR_KEY.node not in two.catalog.nodes()

    run(main, ensemble)


@pytest.mark.slow
def test_curator_instance_can_be_deregistered(ensemble: str) -> None:
    async def main(one: Registry, two: Registry) -> None:
        client = await connect(one, ensemble)
        await call(client.send, requests.create("/services", container=True))
        await call(client.send, requests.create("/services/db", container=True))
        data = json.dumps(CURATOR_NODE).encode()
        assert (await call(client.send, requests.create("/services/db/d1", data, ephemeral=True))).code == 0
        await eventually(lambda: two.catalog.instances("db"))
        assert await call(two.deregister, CURATOR_KEY) is None
        assert two.catalog.instances("db") == ()
        assert (await call(client.send, requests.exists("/services/db/d1"))).value is None
        client.stop()

    run(main, ensemble)


def test_lagging_member_cannot_overwrite_a_curator_znode(ensemble: str) -> None:
    """Exported znodes have a version above 0, while a znode that a Curator client has just created has version 0.

    A lagging member writes and deletes by version, so it cannot hit a Curator znode that replaced the exported one.
    """

    async def main(one: Registry, two: Registry) -> None:
        client = await connect(one, ensemble)
        assert await call(register, one, WEB) is None
        await until(client, "/services/web/n1:w1", bool)
        assert (await call(client.send, requests.exists("/services/web/n1:w1"))).value.version > 0
        client.stop()

    run(main, ensemble)


@pytest.mark.slow
def test_id_registered_by_both_is_one_instance(ensemble: str) -> None:
    async def main(one: Registry, two: Registry) -> None:
        client = await connect(one, ensemble)
        assert await call(register, one, WEB._replace(source="eureka")) is None
        await until(client, "/services/web/w1", bool)
        theirs = json.dumps({**CURATOR_NODE, "name": "web", "id": "w1"}).encode()
        await call(client.send, requests.delete("/services/web/w1"))
        while (await call(client.send, requests.create("/services/web/w1", theirs, ephemeral=True))).code:
            await call(client.send, requests.delete("/services/web/w1"))
        await settle(client, two)
        assert [instance.source for instance in two.catalog.instances("web")] == ["eureka"]
        assert await call(one.transact, lambda transaction: transaction.set(WEB.key, None)) is None
        await eventually(lambda: [instance.source for instance in two.catalog.instances("web")] == ["curator"])
        client.stop()

    run(main, ensemble)


def with_payload(name: str) -> bytes:
    return json.dumps({**CURATOR_NODE, "payload": {"@class": name, "metadata": {}}}).encode()


FOREIGN = {
    "dubbo": {"": b"", "/d1": with_payload("org.apache.dubbo.registry.zookeeper.ZookeeperInstance")},
    "text": {"": b"", "/member_0": b"10.0.0.7:80"},
    "json": {"": b"", "/member_0": b'{"serviceEndpoint": {"host": "10.0.0.7", "port": 80}}'},
    "subtree": {"": b"", "/leader": b"", "/leader/lock": b""},
    "settings": {"": b"threads=4"},
}
"""The znodes that other programs keep under a service's name, by path relative to it."""


async def write(client: Client, path: str, data: bytes) -> None:
    """Create a persistent znode, or set its data."""
    if (await call(client.send, requests.create(path, data))).code:
        assert (await call(client.send, requests.set_data(path, data))).code == 0


async def exists(client: Client, path: str) -> bool:
    return (await call(client.send, requests.exists(path))).value is not None


async def published(client: Client, path: str, expected: bool = True) -> None:
    await until(client, path, lambda found: (found is not None) == expected)


def test_subtrees_of_other_programs_are_left_alone(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main(one: Registry, two: Registry) -> None:
        client = await connect(one, own)
        await write(client, "/services", b"")
        for name, znodes in FOREIGN.items():
            # Our znode comes first, and is withdrawn. The parent is no container, which could vanish meanwhile.
            await write(client, f"/services/{name}", b"")
            assert await call(register, one, WEB._replace(service=name, node=name)) is None
            await published(client, f"/services/{name}/{name}:w1")
            for path, data in znodes.items():
                await write(client, f"/services/{name}{path}", data)
            await published(client, f"/services/{name}/{name}:w1", False)
            # The other program's znodes come first, and ours is never created.
            await settle(client, two)
            changes = (await call(client.send, requests.exists(f"/services/{name}"))).value.cversion
            assert await call(register, one, WEB._replace(service=name, node=name, id="w2")) is None
            await settle(client, two)
            assert (await call(client.send, requests.exists(f"/services/{name}"))).value.cversion == changes
            assert f"/services/{name} is not updated" in caplog.text
            assert all([await exists(client, f"/services/{name}{path}") for path in znodes])
            assert {instance.id for instance in two.catalog.instances(name)} == {"w1", "w2"}

        # Consumers keep reading while their providers restart, so publishing resumes only after a while.
        await call(client.send, requests.delete("/services/dubbo/d1"))
        await settle(client, two)
        assert not await exists(client, "/services/dubbo/dubbo:w1")
        monkeypatch.setattr(bridge, "_FOREIGN_HOLD", 1)
        await call(client.send, requests.delete("/services/text/member_0"))
        await published(client, "/services/text/text:w1")
        client.stop()

    with running_ensemble(OURS, tmp_path) as own:
        run(main, own)


@pytest.mark.slow
def test_instances_are_published_in_the_format_of_spring_clients(ensemble: str) -> None:
    spring = "org.springframework.cloud.zookeeper.discovery.ZookeeperInstance"

    async def main(one: Registry, two: Registry) -> None:
        client = await connect(one, ensemble)
        assert await call(register, one, WEB._replace(service="shop", meta={"zone": "a"})) is None
        assert (await until(client, "/services/shop/n1:w1", bool))["payload"] is None
        await call(client.send, requests.create("/services/shop/d1", with_payload(spring), ephemeral=True))
        payload = (await until(client, "/services/shop/n1:w1", lambda found: found["payload"]))["payload"]
        assert (payload["@class"], payload["metadata"]["zone"]) == (spring, "a")
        await call(client.send, requests.delete("/services/shop/d1"))
        await until(client, "/services/shop/n1:w1", lambda found: found["payload"] is None)
        client.stop()

    run(main, ensemble)


@pytest.mark.slow
def test_ssl_port_maps_to_a_secure_instance(ensemble: str) -> None:
    async def main(one: Registry, two: Registry) -> None:
        client = await connect(one, ensemble)
        assert await call(register, one, WEB._replace(service="tls", port=443, meta={"secure": "true"})) is None
        exported = await until(client, "/services/tls/n1:w1", bool)
        assert (exported["port"], exported["sslPort"]) == (443, 443)
        data = json.dumps({**CURATOR_NODE, "sslPort": 8443}).encode()
        await call(client.send, requests.create("/services/tls/d1", data, ephemeral=True))
        await eventually(lambda: len(two.catalog.instances("tls")) == 2)
        imported = two.catalog.instance(Key("tls", "d1", "addr-10-0-0-7"))
        assert imported is not None
        assert (imported.port, imported.secure) == (8443, True)
        await call(client.send, requests.delete("/services/tls/d1"))
        client.stop()

    run(main, ensemble)
