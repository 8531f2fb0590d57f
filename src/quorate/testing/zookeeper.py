"""The ensemble of a cluster for tests."""

from typing import Any, Final

from quorate.cluster.control_client import ClusterError
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.testing.members import Service
from quorate.zookeeper.client import Client, requests
from quorate.zookeeper.client.oneshot import send_all, session
from quorate.zookeeper.protocol.constants import Code

_KEPT: Final = ("zookeeper", "quorate")
"""Nodes at the root that are the servers' own, or the registry's."""


class ZooKeeper(Service):
    name = "zookeeper"

    def expire(self, client: Any) -> None:
        """End a client's session now, as if it had been silent for too long.

        ``client``: kazoo's, or its session as (id, password). Raises QuorateError if it has none.
        """
        found = getattr(client, "client_id", client)
        if not found or not found[0]:
            raise ClusterError("the client has no session")
        id, password = found

        async def work(env: AsyncioEnvironment) -> None:
            # the session moves to our connection, and ends with it
            async with session(env, self.hosts, id, password):
                """Nothing else is asked."""

        self._client.do(work)

    def advance(self, seconds: float) -> None:
        """Remove TTL nodes whose time is over, and containers that are empty. Sessions end whose clients are gone: of several members, once all have named those that are connected, after
        six ticks (three seconds)."""
        super().advance(seconds)
        reached = [
            row["address"]
            for row in self._control.request("members")
            if row["name"].startswith("zookeeper/") and row["serves"] and not row["lost"]
        ]

        async def work(env: AsyncioEnvironment) -> None:
            # a session begins at a member after everything that was decided before
            for address in reached:
                async with session(env, address):
                    """Nothing is asked."""

        self._client.do(work)

    def reset(self) -> None:
        async def work(env: AsyncioEnvironment) -> None:
            async with session(env, self.hosts) as client:
                while found := await self._found(client):
                    replies = await send_all(client, [requests.delete(path) for path in reversed(found)])
                    codes = {reply.code for reply in replies} - {0, Code.NO_NODE, Code.NOT_EMPTY}
                    if codes:
                        raise ClusterError(f"the ensemble cannot be emptied: it answers {sorted(codes)}")

        self._client.do(work)

    async def _found(self, client: Client) -> list[str]:
        """All nodes, parents first."""
        found: list[str] = []
        level = [""]
        while level:
            replies = await send_all(client, [requests.get_children(path or "/") for path in level])
            level = [
                f"{path}/{name}"
                for path, reply in zip(level, replies, strict=True)
                if not reply.code
                for name in reply.value[0]
                if path or name not in _KEPT
            ]
            found += level
        return found
