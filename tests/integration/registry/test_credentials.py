"""With ensemble credentials, the registry's records are private, but Curator clients can read their own znodes."""

import asyncio

import pytest
from kazoo.client import KazooClient
from kazoo.exceptions import NoAuthError
from tests.support.clusters import servers_of
from tests.support.processes import wait_until
from tests.support.registry import TIMEOUT, call, fresh, member, stop

from quorate.registry.catalog.records import Instance
from quorate.registry.registry import ROOT
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment

WEB = Instance("web", "w1", "n1", address="10.0.0.5", port=80)
SECRET = "registry:secret"


def test_registry_znodes_are_closed_to_other_clients(ensemble: str, caplog: pytest.LogCaptureFixture) -> None:
    path = f"{ROOT}/services/web/w1@n1"

    async def main() -> None:
        environment = AsyncioEnvironment(asyncio.get_running_loop())
        servers = servers_of(ensemble)
        one, two = [member(environment, servers, name, "/services", SECRET) for name in ("m1", "m2")]
        await fresh(one)
        assert await call(one.register, WEB) == ""
        await fresh(two)
        assert two.catalog.instance(WEB.key) is not None
        unauthorized = member(environment, servers, "m3")
        while "is denied: expected the credentials" not in caplog.text:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        assert not await call(unauthorized.sync_read)
        assert not unauthorized.loaded, "a denied read must not be treated as an empty catalog"
        await asyncio.to_thread(check_with_kazoo)
        for registry in (one, two, unauthorized):
            await stop(registry)

    def check_with_kazoo() -> None:
        client = KazooClient(ensemble)
        client.start()
        try:
            for operation in (client.get, client.delete, lambda path: client.set(path, b""), client.get_children):
                with pytest.raises(NoAuthError):
                    operation(path if operation != client.get_children else ROOT)
            with pytest.raises(NoAuthError):
                client.create(f"{ROOT}/services/web/w2", b"")
            # Curator clients have no credentials.
            wait_until(
                lambda: client.exists("/services/web/n1:w1") is not None, TIMEOUT, "the instance is shown to Curator"
            )
            assert b"10.0.0.5" in client.get("/services/web/n1:w1")[0]
            client.create("/quorate/other", b"")
            client.add_auth("digest", SECRET)
            assert b"10.0.0.5" in client.get(path)[0]
        finally:
            client.stop()
            client.close()

    asyncio.run(asyncio.wait_for(main(), TIMEOUT))
