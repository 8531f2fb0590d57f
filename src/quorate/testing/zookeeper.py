"""The ZooKeeper ensemble of a test cluster."""

from typing import Any, Final

from quorate.cluster.control_client import ClusterError
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.testing.members import Service
from quorate.zookeeper.client import Client, requests
from quorate.zookeeper.client.oneshot import send_all, session
from quorate.zookeeper.protocol.constants import Code

_SYSTEM_ZNODES: Final = ("zookeeper", "quorate")
"""The top-level znodes that belong to the servers or the registry."""


class ZooKeeper(Service):
    """The ZooKeeper ensemble. ``hosts`` is the connection string."""

    name = "zookeeper"

    def expire(self, client: Any) -> None:
        """Expire a client's session now, as if it had timed out.

        Args:
            client: A kazoo client, or a session as (id, password).

        Raises:
            QuorateError: The client has no session.
        """
        found = getattr(client, "client_id", client)
        if not found or not found[0]:
            raise ClusterError("the client has no session")
        id, password = found

        async def work(env: AsyncioEnvironment) -> None:
            # The session moves to this connection, and is closed with it.
            async with session(env, self.hosts, id, password):
                """No request is needed."""

        self._client.run(work)

    def advance(self, seconds: float) -> None:
        """Advance the clock, removing expired TTL nodes and empty containers, and expiring sessions without a client.

        With several members, sessions expire after six ticks (three seconds), once all members have reported their
        connected clients.
        """
        super().advance(seconds)
        reached = [
            row["address"]
            for row in self._control.request("members")
            if row["name"].startswith("zookeeper/") and row["serves"] and not row["lost"]
        ]

        async def work(env: AsyncioEnvironment) -> None:
            # A member opens a session only after it has applied everything that was committed earlier.
            for address in reached:
                async with session(env, address):
                    """No request is needed."""

        self._client.run(work)

    def reset(self) -> None:
        """Delete all znodes except those of the servers and the registry."""

        async def work(env: AsyncioEnvironment) -> None:
            async with session(env, self.hosts) as client:
                while found := await self._client_paths(client):
                    replies = await send_all(client, [requests.delete(path) for path in reversed(found)])
                    codes = {reply.code for reply in replies} - {0, Code.NO_NODE, Code.NOT_EMPTY}
                    if codes:
                        raise ClusterError(
                            f"the ensemble cannot be emptied: it returned the error codes {sorted(codes)}"
                        )

        self._client.run(work)

    async def _client_paths(self, client: Client) -> list[str]:
        """Return the paths of all znodes to delete, parents first."""
        found: list[str] = []
        level = [""]
        while level:
            replies = await send_all(client, [requests.get_children(path or "/") for path in level])
            level = [
                f"{path}/{name}"
                for path, reply in zip(level, replies, strict=True)
                if not reply.code
                for name in reply.value[0]
                if path or name not in _SYSTEM_ZNODES
            ]
            found += level
        return found
