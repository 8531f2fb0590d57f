"""A transaction's reads and writes in a store. Reads are validated at the commit, and writes are buffered until then.

If the store (or ensemble) also holds the decision log, the reads and writes are attached to the decision itself, so the
store needs no prepare (``logs``). In any other store they become a branch (``participants.kv``).
"""

from collections.abc import Sequence
from typing import Any, TypeVar

from quorate.clients.kv.aio import Client as AsyncClient
from quorate.clients.kv.records import Item, delete, key_bytes, modified_at, put, version_is
from quorate.clients.kv.sync import Client
from quorate.common.awaiting import Calls, must_await
from quorate.errors import UsageError
from quorate.servers.kv.protocol.commands import Condition, Write
from quorate.transactions.drivers import ensemble as znodes
from quorate.transactions.drivers.ensemble import Operation, check_path
from quorate.transactions.logs import zookeeper
from quorate.transactions.logs.kv import KvLog, KvWrites
from quorate.transactions.logs.zookeeper import ZooKeeperLog
from quorate.transactions.protocol.decision_log import DecisionLog

Log = TypeVar("Log", KvLog, ZooKeeperLog)


def log_for(attribute: str, kind: type[Log], decisions: DecisionLog) -> Log:
    """Return the decision log if it is in the store that ``tx.kv`` or ``tx.znodes`` needs. Raises UsageError."""
    if isinstance(decisions, kind):
        return decisions
    where, instead = "not in a store that a transaction can write to", ""
    if isinstance(decisions, KvLog):
        where, instead = "in the key-value store", ": use tx.kv"
    elif isinstance(decisions, ZooKeeperLog):
        where, instead = "in ZooKeeper", ": use tx.znodes"
    raise UsageError(f"there is no tx.{attribute}, because this coordinator's decision log is {where}{instead}")


class WriteSet:
    """The key reads and writes that commit with a transaction."""

    def __init__(self) -> None:
        self._conditions: dict[tuple[str, bytes], Condition] = {}
        self._writes: dict[bytes, Write] = {}

    def saw(self, key: str | bytes, item: Item | None) -> None:
        """Record a read. Only the first read of a key is validated."""
        self._conditions.setdefault(("read", key_bytes(key)), modified_at(key, 0 if item is None else item.modified))

    def put(self, key: str | bytes, value: bytes, version: int | None) -> None:
        self._expect(key, version)
        self._writes[key_bytes(key)] = put(key, value)

    def delete(self, key: str | bytes, version: int | None) -> None:
        self._expect(key, version)
        self._writes[key_bytes(key)] = delete(key)

    def _expect(self, key: str | bytes, version: int | None) -> None:
        if version is not None:
            self._conditions["write", key_bytes(key)] = version_is(key, version)

    def conditions(self) -> Sequence[Condition]:
        return list(self._conditions.values())

    def writes(self) -> Sequence[Write]:
        return list(self._writes.values())

    @property
    def is_empty(self) -> bool:
        return not self._conditions and not self._writes

    def attached_writes(self) -> KvWrites | None:
        """Return the conditions and writes to attach to the decision, or None if nothing was read or written."""
        return None if self.is_empty else KvWrites(self.conditions(), self.writes())


class AsyncKv:
    """The keys of an asyncio transaction (``tx.kv``).

    Reads are linearizable, and validated at the commit: the transaction aborts if a key that it read has changed.
    Writes are applied at the commit, and the transaction's own reads do not see them.
    """

    def __init__(self, client: AsyncClient) -> None:
        self._calls = Calls()
        """The calls that must be awaited. A transaction replaces this with its own ``Calls`` object."""
        self.write_set = WriteSet()
        self._client = client

    @must_await("kv")
    async def get(self, key: str | bytes) -> bytes | None:
        """Return a key's value, or None if it does not exist.

        Raises:
            quorate.clients.kv.KvError: The read failed.
            UsageError: The key is empty or too long.
        """
        item = await self._client.get(key)
        self.write_set.saw(key, item)
        return None if item is None else item.value

    def put(self, key: str | bytes, value: bytes, *, version: int | None = None) -> None:
        """Set a key at the commit.

        Args:
            key: The key, 1 to 4,096 bytes. Text is encoded as UTF-8.
            value: The value, at most 1 MiB.
            version: If given, the transaction aborts unless the key has this version. 0 means that it must not exist.

        Raises:
            UsageError: The key or the value has an invalid size.
        """
        self.write_set.put(key, value, version)

    def delete(self, key: str | bytes, *, version: int | None = None) -> None:
        """Delete a key at the commit. ``version`` and the errors are those of ``put``."""
        self.write_set.delete(key, version)


class SyncKv:
    """The keys of a blocking transaction (``tx.kv``). See ``AsyncKv``."""

    def __init__(self, client: Client) -> None:
        self.write_set = WriteSet()
        self._client = client

    def get(self, key: str | bytes) -> bytes | None:
        """Return a key's value, or None if it does not exist. See ``AsyncKv.get``."""
        item = self._client.get(key)
        self.write_set.saw(key, item)
        return None if item is None else item.value

    def put(self, key: str | bytes, value: bytes, *, version: int | None = None) -> None:
        """Set a key at the commit. See ``AsyncKv.put``."""
        self.write_set.put(key, value, version)

    def delete(self, key: str | bytes, *, version: int | None = None) -> None:
        """Delete a key at the commit. See ``AsyncKv.delete``."""
        self.write_set.delete(key, version)


class ZnodeWriteSet:
    """The znode reads and writes that commit with a transaction.

    The reads are validated first, and the writes follow in order.
    """

    def __init__(self) -> None:
        self._read: dict[tuple[str, int | None], Operation] = {}
        """The read set, by path and version. -1 is any version, and None means that the znode does not exist.

        A znode that was read in two states has two entries. They cannot both be true, so the commit fails.
        """
        self._writes: list[Operation] = []

    def saw(self, path: str, version: int) -> None:
        self._read.setdefault((path, version), znodes.check(path, version))

    def saw_none(self, path: str) -> None:
        """Record that a znode does not exist. ``path`` is the first missing ancestor, whose parent exists."""
        self._read.setdefault((path, None), znodes.create(path))

    def check(self, path: str, version: int) -> None:
        self.saw(self._unwritten(path, version), version)

    def create(self, path: str, value: bytes, acl: Any) -> None:
        self._writes.append(znodes.create(check_path(path), _bytes(value), acl or ()))

    def set(self, path: str, value: bytes, version: int | None) -> None:
        path = self._unwritten(path, version)
        self._writes.append(znodes.replace(path, _bytes(value), -1 if version is None else version))

    def delete(self, path: str, version: int | None) -> None:
        self._writes.append(znodes.delete(self._unwritten(path, version), -1 if version is None else version))

    def _unwritten(self, path: str, version: int | None) -> str:
        """Validate and return the path. A znode that this transaction has already written has no version to check."""
        if version is not None and not (type(version) is int and version >= -1):
            raise UsageError(f"{version!r} is not a znode version, expected a number")
        if version is not None and any(write.path == path for write in self._writes):
            raise UsageError(f"znode {path} was already written by this transaction, so it has no version to check")
        return check_path(path)

    def attached_writes(self) -> Any:
        """Return the operations to attach to the decision, or None if nothing was read or written."""
        if not self._read and not self._writes:
            return None
        # A multi cannot check that a znode is absent. So create the znode, which fails if it exists, and delete it
        # again. This is not needed if the transaction's first write to that znode creates it.
        first: dict[str, str] = {}
        for write in self._writes:
            first.setdefault(write.path, write.kind)
        operations: list[Operation] = []
        for (path, version), condition in self._read.items():
            if version is not None:
                operations.append(condition)
            elif first.get(path) != "create":
                operations += [condition, znodes.delete(path)]
        return zookeeper.ZnodeWrites([*operations, *self._writes])


def _bytes(value: bytes) -> bytes:
    if not isinstance(value, bytes):
        raise UsageError(f"a znode's value is bytes, not {type(value).__name__}")
    return value
