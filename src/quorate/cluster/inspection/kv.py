"""Reads the key-value store: keys page by page, and the retained versions of one key."""

import ssl
from collections.abc import Sequence
from dataclasses import dataclass

from quorate.clients.kv.aio import Client
from quorate.clients.kv.errors import CompactedError
from quorate.clients.kv.records import Item, key_bytes, prefix_end
from quorate.faults import HELPER


@dataclass(frozen=True, slots=True)
class KeyHistory:
    """The versions of a key, newest first. It has none if the key does not exist.

    Attributes:
        compacted: True if the store has discarded the next older version.
    """

    versions: Sequence[Item]
    compacted: bool = False


class KvInspector:
    """A client of the store's native port. Each call raises ``KvError`` if it fails or takes ``timeout`` seconds."""

    def __init__(self, addresses: str, *, timeout: float = 5.0, tls: ssl.SSLContext | None = None) -> None:
        self.client = Client(addresses, timeout=timeout, tls=tls, name=HELPER)

    async def close(self) -> None:
        await self.client.close()

    async def keys(self, prefix: str = "", *, start: str = "", limit: int = 100) -> Sequence[Item]:
        """Return up to ``limit`` keys that have ``prefix``, from ``start`` on. Their values are left empty."""
        first = key_bytes(prefix) if prefix else b""
        lower = max(first, key_bytes(start)) if start else first
        end = prefix_end(first)
        if end and lower >= end:
            return []
        return await self.client.list(start=lower, end=end, limit=limit, keys_only=True)

    async def history(self, key: str, *, revision: int = 0, limit: int = 10) -> KeyHistory:
        """Return up to ``limit`` versions of a key, back from ``revision`` (0: now) to the key's creation."""
        versions: list[Item] = []
        try:
            while len(versions) < limit and (item := await self.client.get(key, revision=revision)) is not None:
                versions.append(item)
                if item.modified <= item.created:
                    break
                revision = item.modified - 1
        except CompactedError:
            return KeyHistory(versions, compacted=True)
        return KeyHistory(versions)
