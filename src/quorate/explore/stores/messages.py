"""The messages that no server keeps: outgoing HTTP calls, and Redis publications."""

import re
from typing import Final
from urllib.parse import parse_qsl

from quorate.explore import payloads
from quorate.explore.data import DataEntry, EntryKind
from quorate.explore.stores.store import Store

_FORM: Final = re.compile(rb"[\w%.\[\]-]+=(?!=*\Z)[^&\s]*(?:&[\w%.\[\]-]+=[^&\s]*)*")
_KEY: Final = "Idempotency-Key"


def call(method: str, path: str, idempotency_key: str | None, body: bytes) -> DataEntry:
    """Return the entry for an HTTP call. ``path`` may have a query."""
    path, _, query = path.partition("?")
    fields = {_KEY: idempotency_key} if idempotency_key else {}
    if query:
        fields |= payloads.fields("query", _parameters(query))
    if body:
        fields |= payloads.fields("body", _parameters(payloads.text(body)) if _FORM.fullmatch(body) else body)
    return DataEntry(EntryKind.CALL, f"{method} {path}", fields, (_KEY,) if idempotency_key else ())


def _parameters(form: str) -> dict[str, str]:
    found: dict[str, str] = {}
    for name, value in parse_qsl(form, keep_blank_values=True):
        found[name] = f"{found[name]}, {value}" if name in found else value
    return found


def publication(channel: str | bytes, message: str | bytes) -> DataEntry:
    """Return the entry for a Redis publication."""
    name = payloads.text(channel) if isinstance(channel, bytes) else channel
    return DataEntry(EntryKind.PUBLICATION, name, payloads.fields("message", message))


class MessageStore(Store):
    """The messages that the proxy has seen during the present run."""

    def __init__(self) -> None:
        self._entries: list[DataEntry] = []

    def add_call(self, method: str, path: str, idempotency_key: str | None, body: bytes) -> None:
        self._entries.append(call(method, path, idempotency_key, body))

    def add_publication(self, channel: str | bytes, message: str | bytes) -> None:
        self._entries.append(publication(channel, message))

    async def save_seed(self) -> None:
        await self.mark()

    async def restore(self) -> None:
        await self.mark()

    async def mark(self) -> None:
        self._entries.clear()

    async def read(self) -> list[DataEntry]:
        return list(self._entries)
