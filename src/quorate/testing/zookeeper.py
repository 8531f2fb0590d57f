"""The ZooKeeper ensemble of a test cluster."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Final, TypeVar

from quorate.clients.zookeeper.aio import AsyncClient
from quorate.clients.zookeeper.session import UnsentError
from quorate.cluster.control_client import ClusterError
from quorate.cluster.inspection.errors import NotEmptyError, NotFoundError
from quorate.cluster.inspection.zookeeper import ZooKeeperClient
from quorate.cluster.services.table import ADMIN
from quorate.common.time_units import SECOND
from quorate.runtime import real_clock
from quorate.servers.zookeeper.protocol.constants import HELPER_XID
from quorate.testing.blocking_client import TIMEOUT
from quorate.testing.members import HostsService

Value = TypeVar("Value")

_DELETE_RETRIES: Final = 20
"""How often a recursive deletion is retried. It fails if a client, such as the console, adds a child meanwhile."""


class ZooKeeperService(HostsService):
    """The ZooKeeper ensemble. ``hosts`` is the connection string."""

    name = "zookeeper"

    def kazoo_config(self, user: str = ADMIN) -> dict[str, Any]:
        """Return the arguments for kazoo: ``KazooClient(**zookeeper.kazoo_config())``. SASL needs pure-sasl."""
        config: dict[str, Any] = {"hosts": self.hosts}
        if password := self._password(user):
            config["sasl_options"] = {
                "mechanism": "DIGEST-MD5",
                "username": self._login_name(user),
                "password": password,
            }
        if self.ca_file:
            config |= {"use_ssl": True, "ca": self.ca_file, "certfile": self.certificate_file, "keyfile": self.key_file}
        return config

    def env(self, user: str = ADMIN) -> dict[str, str]:
        """Return the environment variables for ZooKeeper clients.

        ``ZOOKEEPER_HOSTS`` is always set. ``ZOOKEEPER_USERNAME``, ``ZOOKEEPER_PASSWORD``, ``ZOOKEEPER_CA_FILE``,
        ``ZOOKEEPER_CERT_FILE`` and ``ZOOKEEPER_KEY_FILE`` are included if the servers require them.
        """
        password = self._password(user)
        return self._env("ZOOKEEPER", HOSTS=self.hosts, USERNAME=password and self._login_name(user), PASSWORD=password)

    @property
    def _login(self) -> list[tuple[str, bytes]]:
        password = self._password(ADMIN)
        return [("sasl", f"{self._login_name(ADMIN)}:{password}".encode())] if password else []

    def _run(self, work: Callable[[ZooKeeperClient], Awaitable[Value]], hosts: str = "") -> Value:
        """Call ``work`` with a client that sees all earlier writes."""

        async def run() -> Value:
            async with ZooKeeperClient(hosts or self.hosts, tls=self.ssl_context(), credentials=self._login) as client:
                await client.sync()
                return await work(client)

        return self._client.run(run())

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

        async def take_over() -> None:
            # The session moves to this client, and is closed with it.
            taker = AsyncClient(
                self.hosts, tls=self.ssl_context(), credentials=self._login, resume=(id, password), xid=HELPER_XID
            )
            try:
                await taker.connect()
            finally:
                await taker.close(TIMEOUT / SECOND)

        async def work() -> None:
            await take_over()
            # The owner may have reconnected and taken the session back, so repeat until the session cannot be resumed.
            with suppress(UnsentError):
                while True:
                    await take_over()

        began = real_clock.wall()
        self._client.run(work())
        self._control.faults.append((began, f"expire session {id:#x}"))

    def advance(self, seconds: float) -> None:
        """Advance the clock. This removes expired TTL nodes and empty containers, and expires disconnected sessions.

        With several members, sessions expire after six ticks (three seconds), once all members have reported their
        connected clients.
        """
        super().advance(seconds)
        for row in self._control.members(self.name):
            if row.address and row.serves and not row.lost:
                self._run(ZooKeeperClient.sync, row.address)

    def reset(self) -> None:
        """Delete all znodes except ``/zookeeper``. This fails if an ACL forbids a deletion."""
        super().reset()

        async def delete(client: ZooKeeperClient, path: str) -> None:
            for _ in range(_DELETE_RETRIES):
                with suppress(NotEmptyError):
                    return await client.delete(path, recursive=True)
            return await client.delete(path, recursive=True)

        async def work(client: ZooKeeperClient) -> None:
            for name in await client.children("/"):
                if name != "zookeeper":
                    with suppress(NotFoundError):
                        await delete(client, f"/{name}")

        self._run(work)
