"""The key-value store of a test cluster."""

from typing import Any

from quorate.common.time_units import SECOND
from quorate.kv.client.aio import Client
from quorate.kv.client.records import delete
from quorate.kv.protocol.commands import DELETE_RANGE, Write
from quorate.testing.blocking_client import TIMEOUT
from quorate.testing.members import HostsService


class KvService(HostsService):
    """The key-value store. ``hosts`` are the addresses for ``quorate.kv.client``."""

    name = "kv"

    def env(self) -> dict[str, str]:
        """Return ``KV_HOSTS``, and with TLS the paths of the client's files."""
        return self._env("KV", HOSTS=self.hosts)

    def advance(self, seconds: float) -> None:
        """Advance the clock, expiring the leases whose TTL has passed."""
        super().advance(seconds)
        # This write is ordered after the expiries in the log.
        self._write(delete("quorate/advance"))

    def reset(self) -> None:
        """Delete all keys."""
        self._write(Write(DELETE_RANGE, b"\0", b""))

    def _write(self, write: Write) -> None:
        async def commit() -> None:
            async with Client(address, timeout=TIMEOUT / SECOND, tls=self.ssl_context()) as client:
                await client.commit([], [write])

        address = self.leader.address
        self._client.run(commit())

    def _remains(self) -> object:
        async def status(address: str) -> dict[str, Any]:
            async with Client(address, timeout=TIMEOUT / SECOND, tls=self.ssl_context()) as client:
                return await client.status()

        found = self._client.run(status(self.leader.address))
        return [found[name] for name in ("keys", "leases", "delays", "intents", "watches")]
