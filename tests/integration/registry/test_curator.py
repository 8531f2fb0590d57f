"""What the registry shows to Curator's clients, and what it sees of theirs. Real clients are in tests/integration/registry/test_curator_clients.py."""

import asyncio
import json
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from tests.support.ensembles import OURS, THEIRS, Ensemble
from tests.support.registry import call, fresh, run

from quorate.registry.catalog.records import CRITICAL, PASSING, Check, Instance, Key
from quorate.registry.curator import CURATOR
from quorate.registry.registry import Registry
from quorate.zookeeper.client import Client, requests
from quorate.zookeeper.protocol.constants import Code

WEB = Instance("web", "w1", address="10.0.0.5", port=80, checks=(Check("c", status=PASSING),), source="consul")
THEIR_KEY = Key("db", "d1", CURATOR)
THEIR_NODE = {"name": "db", "id": "d1", "address": "10.0.0.7", "port": 5432, "serviceType": "DYNAMIC"}


@pytest.fixture(scope="module", params=[OURS, THEIRS])
def ensemble(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Ensemble]:
    with Ensemble([request.param], tmp_path_factory.mktemp(request.param)) as members:
        yield members


async def connect(registry: Registry, ensemble: Ensemble) -> Client:
    connected = asyncio.Event()
    servers = [(member.host, member.client_port) for member in ensemble.members]
    client = Client(registry.env, servers, lambda _: connected.set())
    client.start()
    await connected.wait()
    return client


async def until(client: Client, path: str, fits: Callable[[Any], bool]) -> Any:
    """What ``path`` holds once it fits; None stands for no node."""
    while True:
        reply = await call(client.send, requests.get_data(path))
        found = json.loads(reply.value[0]) if reply.code == 0 else None
        if fits(found):
            return found
        await asyncio.sleep(0.01)


async def change(registry: Registry, service: str) -> None:
    changed = asyncio.Event()
    registry.catalog.watch(service, registry.catalog.index_of(service), changed.set)
    await changed.wait()


def test_healthy_instances_are_shown(ensemble: Ensemble) -> None:
    async def main(one: Registry, two: Registry) -> None:
        client = await connect(one, ensemble)
        assert await call(one.register, WEB) == ""
        shown = await until(client, "/services/web/w1", bool)
        assert (shown["name"], shown["id"], shown["address"], shown["port"]) == ("web", "w1", "10.0.0.5", 80)
        assert await call(two.heartbeat, WEB.key, "c", CRITICAL, "") == ""
        await until(client, "/services/web/w1", lambda found: found is None)
        assert await call(one.heartbeat, WEB.key, "c", PASSING, "") == ""
        await until(client, "/services/web/w1", bool)
        assert await call(one.register, WEB._replace(port=81)) == ""
        await until(client, "/services/web/w1", lambda found: found["port"] == 81)
        assert await call(one.deregister, WEB.key) == ""
        await until(client, "/services/web/w1", lambda found: found is None)
        # nothing of it came back as an instance of Curator's
        await fresh(two)
        assert two.catalog.instances("web") == ()
        client.stop()

    run(ensemble, main, "/services")


def test_instances_of_curators_clients_are_in_the_catalogue(ensemble: Ensemble) -> None:
    async def main(one: Registry, two: Registry) -> None:
        client = await connect(one, ensemble)
        data = json.dumps(THEIR_NODE).encode()
        for path in ("/services", "/services/db"):
            assert (await call(client.send, requests.create(path, container=True))).code in (0, Code.NODE_EXISTS)
        assert (await call(client.send, requests.create("/services/db/d1", data, ephemeral=True))).code == 0
        await fresh(two)
        (found,) = two.catalog.instances("db")
        assert (found.key, found.address, found.port, found.health) == (THEIR_KEY, "10.0.0.7", 5432, PASSING)
        index = two.catalog.index_of("db")

        # a client that reconnects makes its node again: nobody sees that
        again = requests.create("/services/db/d1", data, ephemeral=True)
        await asyncio.gather(call(client.send, requests.delete("/services/db/d1")), call(client.send, again))
        await fresh(two)
        assert two.catalog.index_of("db") == index

        assert "only that client can change it" in await call(two.override, THEIR_KEY, "DOWN", "")
        client.stop()
        await change(two, "db")
        assert two.catalog.instances("db") == ()
        assert CURATOR not in two.catalog.nodes()

    run(ensemble, main, "/services")


def test_others_can_remove_them(ensemble: Ensemble) -> None:
    async def main(one: Registry, two: Registry) -> None:
        client = await connect(one, ensemble)
        await call(client.send, requests.create("/services", container=True))
        await call(client.send, requests.create("/services/db", container=True))
        data = json.dumps(THEIR_NODE).encode()
        assert (await call(client.send, requests.create("/services/db/d1", data, ephemeral=True))).code == 0
        await fresh(two)
        assert await call(two.deregister, THEIR_KEY) == ""
        assert two.catalog.instances("db") == ()
        assert (await call(client.send, requests.exists("/services/db/d1"))).value is None
        client.stop()

    run(ensemble, main, "/services")


def test_a_member_that_lags_behind_does_no_harm_to_theirs(ensemble: Ensemble) -> None:
    """It changes and deletes a node of ours by its version, which no node has that Curator's client has just made in its place: that is 0."""

    async def main(one: Registry, two: Registry) -> None:
        client = await connect(one, ensemble)
        assert await call(one.register, WEB) == ""
        await until(client, "/services/web/w1", bool)
        assert (await call(client.send, requests.exists("/services/web/w1"))).value.version > 0
        client.stop()

    run(ensemble, main, "/services")


def test_an_id_that_both_have_is_one_instance(ensemble: Ensemble) -> None:
    async def main(one: Registry, two: Registry) -> None:
        client = await connect(one, ensemble)
        assert await call(one.register, WEB) == ""
        await until(client, "/services/web/w1", bool)
        theirs = json.dumps({**THEIR_NODE, "name": "web", "id": "w1"}).encode()
        await call(client.send, requests.delete("/services/web/w1"))
        while (await call(client.send, requests.create("/services/web/w1", theirs, ephemeral=True))).code:
            await call(client.send, requests.delete("/services/web/w1"))
        await fresh(two)
        assert [instance.source for instance in two.catalog.instances("web")] == ["consul"]
        assert await call(one.deregister, WEB.key) == ""
        if [instance.source for instance in two.catalog.instances("web")] != ["curator"]:
            await change(two, "web")
        assert [instance.source for instance in two.catalog.instances("web")] == ["curator"]
        client.stop()

    run(ensemble, main, "/services")
