"""The key-value store of a test cluster."""

from collections.abc import Awaitable, Callable

from quorate.clients.kv.aio import Client
from quorate.clients.kv.records import delete
from quorate.common.time_units import SECOND
from quorate.faults import HELPER
from quorate.servers.kv.protocol.commands import DELETE_RANGE, Write
from quorate.testing.blocking_client import TIMEOUT
from quorate.testing.members import HostsService


class KvService(HostsService):
    """The key-value store. ``hosts`` are the addresses for ``quorate.clients.kv``."""

    name = "kv"

    def env(self) -> dict[str, str]:
        """Return ``KV_HOSTS``, and with TLS the paths of the client's files."""
        return self._env("KV", HOSTS=self.hosts)

    def advance(self, seconds: float) -> None:
        """Advance the clock, expiring the leases whose TTL has passed."""
        super().advance(seconds)
        # Wait for the expirations by making a write, which follows them in the log and is applied after them.
        self._run(lambda client: client.commit([], [delete("quorate/advance")]))

    def reset(self) -> None:
        """Delete all keys."""
        super().reset()
        self._run(lambda client: client.commit([], [Write(DELETE_RANGE, b"\0", b"")]))

    def _run[Value](self, work: Callable[[Client], Awaitable[Value]]) -> Value:
        """Call ``work`` with a client of the leader."""

        async def run(address: str) -> Value:
            async with Client(address, timeout=TIMEOUT / SECOND, tls=self.ssl_context(), name=HELPER) as client:
                return await work(client)

        return self._client.run(run(self.leader.address))
