"""The watch of ``quorate znode watch`` misses no state, also if its connection or its session ends."""

import asyncio

import pytest
from tests.support.clusters import running_cluster, zookeeper_spec
from tests.support.commands import Commands
from tests.support.limits import TIMEOUT_S

from quorate.cluster.inspection.zookeeper import ZooKeeperClient

pytestmark = pytest.mark.slow


def test_changes_during_an_outage_are_reported() -> None:
    with running_cluster(zookeeper=zookeeper_spec()) as cluster, asyncio.Runner() as runner:
        quorate = Commands("--address", cluster.zookeeper.hosts, "--timeout", str(TIMEOUT_S))
        client = ZooKeeperClient(cluster.zookeeper.hosts, timeout=TIMEOUT_S)
        changes = client.watch("/app", recursive=True)

        def expect(*expected: str) -> None:
            """Run the client's event loop, which stands still between these calls."""

            async def take() -> list[str]:
                async with asyncio.timeout(TIMEOUT_S):
                    found = [await anext(changes) for _ in expected]
                return [f"{change.event} {change.path}" for change in found]

            assert runner.run(take()) == list(expected)

        for name in ("a", "b", "c", "d"):
            quorate.output("znode", "create", f"/app/{name}", "--parents")
        try:
            expect("exists /app", "exists /app/a", "exists /app/b", "exists /app/c", "exists /app/d")
            cluster.zookeeper[1].kill()
            cluster.zookeeper[1].start()
            for line in ("set /app/a new", "delete /app/b", "delete /app/c", "create /app/c", "create /app/e"):
                quorate.output("znode", *line.split())
            expect("changed /app/a", "deleted /app/b", "deleted /app/c", "created /app/c", "created /app/e")
            connection = client._client._client
            assert connection is not None
            cluster.zookeeper.expire((connection.session.id, connection.session.password))
            quorate.output("znode", "delete", "/app/d")
            expect("deleted /app/d")
            quorate.output("znode", "set", "/app/e", "new")
            expect("changed /app/e")
            quorate.output("znode", "create", "/app/brief")
            quorate.output("znode", "delete", "/app/brief")
            expect("created /app/brief", "deleted /app/brief")
        finally:
            runner.run(changes.aclose())
            runner.run(client.close())
