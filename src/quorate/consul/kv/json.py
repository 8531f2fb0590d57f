"""Keys and sessions in Consul's JSON."""

import json
from base64 import b64encode
from collections.abc import Iterable
from random import Random
from typing import Any
from uuid import UUID

from quorate.consul.errors import HttpError
from quorate.consul.http.responses import JSON, headers
from quorate.kv.protocol import commands
from quorate.kv.protocol.items import StoredItem
from quorate.kv.store.state_machine import CHOSEN_ELSEWHERE, StoredLease
from quorate.net.http.message import Response

BEHAVIORS = {"release": commands.RELEASE_LOCKS, "delete": commands.DELETE_LOCKED}
PUT_OPTIONS = commands.KEEP_LEASE | commands.KEEP_EQUAL
"""For each put: a key that is written again with the same value keeps its index, and blocking reads go on waiting."""
ID_SIZE = 36
NO_LEASE = (1 << 64) - 1
"""No lease has this number."""
NO_ID = "failed session lookup: index error: UUID must be 36 characters"
SESSION_FIELDS = ("ID", "Name", "Node", "LockDelay", "Behavior", "TTL", "NodeChecks", "ServiceChecks")
"""Its lease's meta keeps them."""
_NULL = '"Value":null'


def key_name(key: bytes) -> str:
    """The key as Consul's clients have it, and as rules name it."""
    return key.decode("utf-8", "replace")


def item_json(item: StoredItem, leases: dict[int, StoredLease], *, value: bool = True) -> dict[str, Any]:
    entry: dict[str, Any] = {
        "LockIndex": item.lock_index,
        "Key": key_name(item.key),
        "Flags": item.flags,
        # an empty value is null, as Go encodes bytes that are not there
        "Value": b64encode(item.value).decode() if value and item.value else None,
    }
    holder = leases.get(item.holder)
    if holder is not None:
        entry["Session"] = session_id(holder)
    entry["CreateIndex"] = item.created
    entry["ModifyIndex"] = item.modified
    return entry


def items_response(
    items: Iterable[tuple[StoredItem, dict[int, StoredLease]]], index: int, leaderless_ms: int
) -> Response:
    """The items, each with its shard's leases. Base64 needs no escapes, so large values skip the JSON encoder."""
    pieces: list[bytes] = []
    for item, leases in items:
        before, gap, after = json.dumps(item_json(item, leases, value=False), separators=(",", ":")).partition(_NULL)
        pieces.append(b"," if pieces else b"[")
        if item.value:
            pieces += (before.encode(), b'"Value":"', b64encode(item.value), b'"', after.encode())
        else:
            pieces.append((before + gap + after).encode())
    pieces.append(b"]")
    return Response(200, b"".join(pieces), JSON, headers(index, leaderless_ms))


# ---- sessions


def new_session_id(random: Random) -> tuple[str, int]:
    """A random id, and the number of its lease: the id's last 64 bits. The first of them is always set in a UUID."""
    fresh = UUID(int=random.getrandbits(128), version=4)
    return str(fresh), lease_of(str(fresh))


def lease_of(session: str) -> int:
    """The lease behind a session's id; NO_LEASE if the text is not an id."""
    try:
        return known_lease_of(session)
    except HttpError:
        return NO_LEASE


def known_lease_of(session: str) -> int:
    """The same, but raises Refusal if the text is not a UUID, as Consul does where it looks a session up."""
    try:
        number = UUID(session).int & ((1 << 64) - 1) if len(session) == ID_SIZE else None
    except ValueError:
        number = None
    if number is None:
        raise HttpError(500, NO_ID)
    return number if number >= CHOSEN_ELSEWHERE else NO_LEASE


def session_meta(lease: StoredLease) -> dict[str, Any] | None:
    """None for a lease that is not a session: clients of the store choose its meta freely."""
    try:
        found = json.loads(lease.meta) if lease.meta.startswith(b"{") else None
    except (ValueError, RecursionError):
        return None
    return found if isinstance(found, dict) and lease_of(str(found.get("ID"))) == lease.id != NO_LEASE else None


def session_id(lease: StoredLease) -> str:
    """A lease that is not a session may hold a lock, too: its id is made of its number."""
    meta = session_meta(lease)
    return str(UUID(int=lease.id) if meta is None else meta["ID"])


def session_json(lease: StoredLease) -> dict[str, Any]:
    meta = session_meta(lease)
    assert meta is not None
    return {
        **{name: meta.get(name) for name in SESSION_FIELDS},
        "CreateIndex": lease.created,
        "ModifyIndex": lease.created,
    }


def sessions_of(leases: Iterable[StoredLease]) -> list[StoredLease]:
    """The sessions among them, ordered by id."""
    found = [(str(meta["ID"]), lease) for lease in leases if (meta := session_meta(lease)) is not None]
    return [lease for _, lease in sorted(found, key=lambda pair: pair[0])]
