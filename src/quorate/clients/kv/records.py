"""The values that the clients take and return. Keys are text or bytes, and values are bytes."""

from collections.abc import Iterable

from quorate.errors import UsageError
from quorate.servers.kv.protocol import commands
from quorate.servers.kv.protocol.commands import Condition, Write
from quorate.servers.kv.protocol.items import StoredItem
from quorate.servers.kv.protocol.results import Locker

Key = str | bytes


def key_bytes(key: Key) -> bytes:
    """Return a key as bytes. Raises UsageError if it is empty or too long."""
    data = key.encode("utf-8", "surrogateescape") if isinstance(key, str) else bytes(key)
    if not 1 <= len(data) <= commands.KEY_MAX:
        raise UsageError(f"a key of {len(data)} bytes, expected 1 to {commands.KEY_MAX}")
    return data


def value_bytes(value: bytes) -> bytes:
    """Return a value as bytes. Raises UsageError if it is too long."""
    data = bytes(value)
    if len(data) > commands.VALUE_MAX:
        raise UsageError(f"a value of {len(data)} bytes, expected at most {commands.VALUE_MAX}")
    return data


def prefix_end(prefix: bytes) -> bytes:
    """Return the exclusive end of the range of keys with this prefix, or ``b""`` if it is unbounded."""
    stripped = prefix.rstrip(b"\xff")
    return stripped[:-1] + bytes((stripped[-1] + 1,)) if stripped else b""


class Item:
    """A key with its value and versions, as it was read.

    Attributes:
        key: The key as text. Bytes that are not UTF-8 appear as surrogates.
        value: The value.
        version: 1 when the key is created, and incremented by each change.
        created: The revision at which the key was created.
        modified: The revision of the last change. Pass it as ``revision`` to write only if the key is unchanged.
        lease: The id of the key's lease, or 0.
        flags: The 64-bit flags that Consul's API stores with the key.
    """

    def __init__(self, item: StoredItem) -> None:
        self.key = item.key.decode("utf-8", "surrogateescape")
        self.value = item.value
        self.version = item.version
        self.created = item.created
        self.modified = item.modified
        self.lease = item.lease
        self.flags = item.flags

    def __repr__(self) -> str:
        return f"Item({self.key!r}, {self.value!r}, version={self.version}, modified={self.modified})"


class Event:
    """A change that a watch delivers.

    Attributes:
        key: The key as text.
        revision: The revision of the change.
        item: The item after the change, or None for a deletion.
    """

    def __init__(self, item: StoredItem) -> None:
        self.key = item.key.decode("utf-8", "surrogateescape")
        self.revision = item.modified
        self.item = Item(item) if item.version else None

    def __repr__(self) -> str:
        return f"Event({self.key!r}, revision={self.revision}, item={self.item!r})"


class Page:
    """One page of a listing.

    Attributes:
        items: The items, in key order.
        next: The first key of the next page, or ``b""`` if this is the last page.
        revision: The store's revision at the time of the read.
    """

    def __init__(self, items: list[Item], following: bytes, revision: int) -> None:
        self.items = items
        self.next = following
        self.revision = revision


class Committed:
    """The result of a successful commit.

    Attributes:
        revision: The store's revision after the commit.
        versions: A number for each write: the key's new version for a put, or the number of deleted keys for a
            deletion.
    """

    def __init__(self, revision: int, versions: list[int]) -> None:
        self.revision = revision
        self.versions = versions

    def __repr__(self) -> str:
        return f"Committed(revision={self.revision}, versions={self.versions})"


class PreparedIntent:
    """An intent: the writes that a transaction has prepared in the store.

    Attributes:
        id: ``<transaction>/<participant>``.
        deadline: The transaction's deadline, in seconds since the Unix epoch.
    """

    def __init__(self, locker: Locker) -> None:
        self.id = locker.id.decode("utf-8", "surrogateescape")
        self.deadline = locker.deadline_ms / 1000

    def __repr__(self) -> str:
        return f"PreparedIntent({self.id!r}, deadline={self.deadline})"


# ---- Conditions and writes for ``Client.commit``


def version_is(key: Key, version: int) -> Condition:
    """Return the condition that the key has this version. Version 0 means that the key does not exist.

    Versions start again after a deletion, so use ``modified_at`` to detect a change since a read.

    Examples:
        >>> from quorate.clients.kv import put, version_is
        >>> result = store.commit([version_is("stock/quinces", 0)], [put("stock/quinces", b"9")])
    """
    return Condition(commands.VERSION, key_bytes(key), version)


def modified_at(key: Key, revision: int) -> Condition:
    """Return the condition that the key was last modified at this revision. 0 means that it does not exist.

    Examples:
        >>> from quorate.clients.kv import modified_at, put
        >>> first = store.commit([], [put("stock/apples", b"9")])
        >>> second = store.commit([modified_at("stock/apples", first.revision)], [put("stock/apples", b"8")])
    """
    return Condition(commands.MODIFIED, key_bytes(key), revision)


def exists(key: Key) -> Condition:
    """Return the condition that the key exists.

    Examples:
        >>> from quorate.clients.kv import exists, put
        >>> result = store.commit([exists("stock/apples")], [put("price/apples", b"3")])
    """
    return Condition(commands.EXISTS, key_bytes(key))


def absent(key: Key) -> Condition:
    """Return the condition that the key does not exist.

    Examples:
        >>> from quorate.clients.kv import absent, put
        >>> result = store.commit([absent("owner")], [put("owner", b"alice")])
        >>> store.get("owner").value
        b'alice'
    """
    return Condition(commands.ABSENT, key_bytes(key))


def value_is(key: Key, value: bytes) -> Condition:
    """Return the condition that the key exists and has this value.

    Examples:
        >>> from quorate.clients.kv import put, value_is
        >>> result = store.commit([value_is("stock/apples", b"10")], [put("stock/apples", b"9")])
    """
    return Condition(commands.VALUE, key_bytes(key), 0, value_bytes(value))


def put(key: Key, value: bytes, *, lease: int = 0) -> Write:
    """Return a write that sets the key.

    Args:
        key: The key, 1 to 4,096 bytes. Text is encoded as UTF-8.
        value: The value, at most 1 MiB.
        lease: The id of the lease to attach the key to, or 0 for none.

    Examples:
        >>> from quorate.clients.kv import put
        >>> result = store.commit([], [put("stock/apples", b"9"), put("sold/apples", b"1")])
        >>> store.get("sold/apples").value
        b'1'
    """
    return Write(commands.PUT, key_bytes(key), value_bytes(value), lease=lease, options=commands.KEEP_FLAGS)


def delete(key: Key) -> Write:
    """Return a write that deletes the key, if it exists.

    Examples:
        >>> from quorate.clients.kv import delete
        >>> result = store.commit([], [delete("stock/apples")])
        >>> store.get("stock/apples") is None
        True
    """
    return Write(commands.DELETE, key_bytes(key))


def delete_prefix(prefix: Key) -> Write:
    """Return a write that deletes all keys with this prefix.

    Examples:
        >>> from quorate.clients.kv import delete_prefix
        >>> result = store.commit([], [delete_prefix("stock/")])
        >>> list(store.list("stock/"))
        []
    """
    start = key_bytes(prefix)
    return Write(commands.DELETE_RANGE, start, prefix_end(start))


def expected(key: bytes, version: int | None, revision: int | None) -> Iterable[Condition]:
    """Yield the conditions of a single-key compare-and-set."""
    if version is not None:
        yield Condition(commands.VERSION, key, version)
    if revision is not None:
        yield Condition(commands.MODIFIED, key, revision)
