"""Keys and sessions in Consul's JSON."""

import json
import re
from base64 import b64encode
from collections.abc import Iterable, Mapping
from operator import attrgetter
from typing import Any, NamedTuple
from uuid import UUID

from quorate.common.environment import Environment
from quorate.servers.consul.protocol.errors import HttpError
from quorate.servers.kv.protocol import commands
from quorate.servers.kv.protocol.items import StoredItem, StoredLease
from quorate.servers.kv.store.state_machine import CHOSEN_ELSEWHERE

BEHAVIORS = {"release": commands.RELEASE_LOCKS, "delete": commands.DELETE_LOCKED}
PUT_OPTIONS = commands.KEEP_LEASE | commands.KEEP_EQUAL
"""The options of every put. Writing the same value again keeps the index, so blocking queries do not wake."""
ID_SIZE = 36
NO_LEASE = (1 << 64) - 1
"""No lease has this number."""
NO_ID = "failed session lookup: index error: UUID must be 36 characters"
SESSION_FIELDS = ("ID", "Name", "Node", "LockDelay", "Behavior", "TTL", "NodeChecks", "ServiceChecks")
"""The session fields that are stored in the lease's metadata."""
_HEX_BYTES = re.compile("(?:[0-9a-fA-F]{2}){16,18}")


def key_name(key: bytes) -> str:
    """Return the key as the string that clients and ACL rules use."""
    return key.decode("utf-8", "replace")


def item_json(item: StoredItem, leases: Mapping[int, StoredLease], *, value: bool = True) -> dict[str, Any]:
    """Return a key's JSON. With ``value`` false, its Value is null."""
    entry: dict[str, Any] = {
        "LockIndex": item.lock_index,
        "Key": key_name(item.key),
        "Flags": item.flags,
        # Go encodes a nil byte slice as null.
        "Value": b64encode(item.value).decode() if value and item.value else None,
    }
    holder = leases.get(item.holder)
    if holder is not None:
        entry["Session"] = session_id(holder)
    entry["CreateIndex"] = item.created
    entry["ModifyIndex"] = item.modified
    return entry


def items_body(items: Iterable[StoredItem], leases: dict[int, StoredLease]) -> bytes:
    """Return the encoded list of the items' ``item_json``.

    It bypasses the JSON encoder, which is several times slower, and would search each value for characters to escape.
    """
    pieces: list[bytes] = []
    for item in items:
        holder = leases.get(item.holder)
        session = b"" if holder is None else b',"Session":' + json.dumps(session_id(holder)).encode()
        pieces += (
            b"," if pieces else b"[",
            b'{"LockIndex":%d,"Key":%s,"Flags":%d,"Value":'
            % (item.lock_index, json.dumps(key_name(item.key)).encode(), item.flags),
            *((b'"', b64encode(item.value), b'"') if item.value else (b"null",)),
            b'%s,"CreateIndex":%d,"ModifyIndex":%d}' % (session, item.created, item.modified),
        )
    pieces.append(b"]" if pieces else b"[]")
    return b"".join(pieces)


# ---- sessions


def new_session_id(env: Environment) -> tuple[str, int]:
    """Return a random session ID and its lease number.

    The number is the last 64 bits of the ID. In a UUID, the first of those bits is always set.
    """
    fresh = UUID(int=int.from_bytes(env.secret(16), "little"), version=4)
    return str(fresh), lease_of(str(fresh))


def lease_of(session: str) -> int:
    """Return the lease number of a session ID, or ``NO_LEASE`` if the ID is invalid."""
    try:
        return known_lease_of(session)
    except HttpError:
        return NO_LEASE


def known_lease_of(session: str) -> int:
    """Like ``lease_of``, but raise HttpError if the ID is not a UUID, as Consul's session lookup does."""
    digits = session.replace("-", "")
    if len(session) != ID_SIZE or not _HEX_BYTES.fullmatch(digits):
        raise HttpError(500, NO_ID)
    # Consul accepts more digits in place of hyphens. No session has such an ID.
    number = int(digits[16:], 16) if len(digits) == 32 else NO_LEASE
    return number if number >= CHOSEN_ELSEWHERE else NO_LEASE


def session_meta(lease: StoredLease) -> dict[str, Any] | None:
    """Return the session's fields, or None if the lease is not a session. Store clients can set any metadata."""
    try:
        found = json.loads(lease.meta) if lease.meta.startswith(b"{") else None
    except ValueError, RecursionError:
        return None
    return found if isinstance(found, dict) and lease_of(str(found.get("ID"))) == lease.id != NO_LEASE else None


def session_id(lease: StoredLease) -> str:
    """Return the session ID. A plain lease can hold a lock too; its ID is derived from its number."""
    meta = session_meta(lease)
    return str(UUID(int=lease.id) if meta is None else meta["ID"])


def session_json(lease: StoredLease) -> dict[str, Any]:
    """Return the JSON of a lease that is a session."""
    meta = session_meta(lease)
    assert meta is not None
    return {
        **{name: meta.get(name) for name in SESSION_FIELDS},
        **({"Checks": meta["Checks"]} if "Checks" in meta else {}),
        "CreateIndex": lease.created,
        "ModifyIndex": lease.created,
    }


class EncodedSession(NamedTuple):
    """A session's ID, its node, and its encoded ``session_json``."""

    id: str
    node: str
    text: bytes


class SessionCache:
    """Encodes each session once, because a lease never changes."""

    def __init__(self) -> None:
        self._known: dict[tuple[int, int], EncodedSession | None] = {}
        """The encoded sessions, by lease number and grant revision. None marks a lease that is not a session."""

    def sessions(self, selected: Iterable[StoredLease], leases: dict[int, StoredLease]) -> list[EncodedSession]:
        """Return those of the ``selected`` leases that are sessions, sorted by ID. ``leases`` are all that exist."""
        if len(self._known) > 2 * len(leases):
            live = [(lease.id, lease.created) for lease in leases.values()]
            self._known = {key: self._known[key] for key in live if key in self._known}
        return sorted(filter(None, map(self._encoded, selected)), key=attrgetter("id"))

    def _encoded(self, lease: StoredLease) -> EncodedSession | None:
        key = lease.id, lease.created
        if key not in self._known:
            self._known[key] = None if session_meta(lease) is None else _encode_session(lease)
        return self._known[key]


def _encode_session(lease: StoredLease) -> EncodedSession:
    entry = session_json(lease)
    return EncodedSession(str(entry["ID"]), str(entry["Node"]), json.dumps(entry, separators=(",", ":")).encode())
