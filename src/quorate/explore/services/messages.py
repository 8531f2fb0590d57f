"""The messages that no server keeps: outgoing HTTP calls, mail, and Redis publications."""

import email
import email.policy
import re
from collections.abc import Sequence
from typing import Final
from urllib.parse import parse_qsl

from quorate.explore.common import payloads
from quorate.explore.common.data import SIGNAL, DataEntry, EntryKind
from quorate.explore.services.store import Store
from quorate.explore.services.traits import ServiceTraits

_FORM: Final = re.compile(rb"[\w%.\[\]-]+=(?!=*\Z)[^&\s]*(?:&[\w%.\[\]-]+=[^&\s]*)*")
_KEY: Final = "Idempotency-Key"


class Outgoing(ServiceTraits):
    """HTTP or SMTP. Their clients use a separate connection for each concurrent request."""

    shares_connections = False


def call(method: str, path: str, idempotency_key: str | None, body: bytes) -> DataEntry:
    """Return the entry for an HTTP call. ``path`` may have a query."""
    path, _, query = path.partition("?")
    fields = {_KEY: idempotency_key} if idempotency_key else {}
    if query:
        fields |= payloads.fields("query", _parameters(query))
    if body:
        fields |= payloads.fields("body", _parameters(payloads.text(body)) if _FORM.fullmatch(body) else body)
    # Some APIs take the key as a parameter instead of a header.
    keys = tuple(name for name in fields if "idempoten" in name.lower())
    return DataEntry(EntryKind.CALL, f"{method} {path}", fields, keys)


def _parameters(form: str) -> dict[str, str]:
    found: dict[str, str] = {}
    for name, value in parse_qsl(form, keep_blank_values=True):
        found[name] = f"{found[name]}, {value}" if name in found else value
    return found


def mail(recipients: Sequence[str], content: bytes) -> DataEntry:
    """Return the entry for a mail, without the headers that each attempt generates anew, such as Message-ID."""
    message = email.message_from_bytes(content, policy=email.policy.default)
    fields = {"to": ", ".join(sorted(recipients)), "subject": str(message.get("Subject", ""))}
    parts = [part.get_payload(decode=True) for part in message.walk() if not part.is_multipart()]
    fields |= payloads.fields("body", parts[0] if len(parts) == 1 else parts)
    return DataEntry(EntryKind.MAIL, "mail", fields)


def publication(channel: str | bytes, message: str | bytes, *, is_signal: bool = False) -> DataEntry:
    """Return the entry for a Redis publication or a PostgreSQL notification."""
    name = payloads.text(channel) if isinstance(channel, bytes) else channel
    return DataEntry(
        EntryKind.PUBLICATION, name, payloads.fields("message", message) | ({SIGNAL: "true"} if is_signal else {})
    )


class MessageStore(Store):
    """The messages that the proxy has seen during the present run."""

    def __init__(self) -> None:
        self._entries: list[DataEntry] = []

    def add(self, message: DataEntry) -> None:
        self._entries.append(message)

    async def mark(self) -> None:
        self._entries.clear()

    async def read(self) -> list[DataEntry]:
        return list(self._entries)
