"""A znode of ZooKeeper.

Neither kazoo nor Quorate's client sends a request twice: kazoo applies its ``command_retry`` only in ``client.retry``.

A conditional write compares the znode's version counter, which restarts at 0 when the znode is recreated. No request
can compare a zxid. However, the version that callers see is the zxid of the last change, which never repeats.
"""

from collections.abc import Callable
from typing import Any

from quorate.errors import QuorateError
from quorate.optimistic.core import Versioned
from quorate.optimistic.errors import MissingValueError, VersionMismatchError
from quorate.optimistic.keys import Key, KeyState
from quorate.runtime.coroutines import resolved
from quorate.servers.zookeeper.protocol.constants import Code

_REJECTIONS = frozenset(
    (
        Code.NO_NODE,
        Code.NO_AUTH,
        Code.INVALID_ACL,
        Code.BAD_ARGUMENTS,
        Code.NO_CHILDREN_FOR_EPHEMERALS,
        Code.NOT_READ_ONLY,
        Code.QUOTA_EXCEEDED,
        Code.THROTTLED_OP,
    )
)
"""The errors after which a write has certainly had no effect."""


class _ReplyError(QuorateError):
    """A request of Quorate's client failed. It has a ``code``, as the exceptions of kazoo have."""

    def __init__(self, path: str, code: int) -> None:
        super().__init__(f"the request for the znode {path!r} failed with {Code(code).name}")
        self.code = code


class _KazooInterface:
    """Gives Quorate's client the methods of kazoo that ``Znode`` calls."""

    def __init__(self, client: Any) -> None:
        from quorate.clients.zookeeper import requests

        self._client = client
        self._requests = requests

    async def get(self, path: str) -> Any:
        return await self._send(self._requests.get_data(path))

    async def sync(self, path: str) -> Any:
        return await self._send(self._requests.sync(path))

    async def set(self, path: str, value: bytes, version: int) -> Any:
        return await self._send(self._requests.set_data(path, value, version))

    async def create(self, path: str, value: bytes, include_data: bool) -> Any:
        return path, await self._send(self._requests.create2(path, value))

    async def _send(self, request: Any) -> Any:
        reply = await self._client.send(request)
        if reply.code != Code.OK:
            raise _ReplyError(request.path, reply.code)
        return reply.value


class Znode(Key):
    """The data of a znode, as bytes.

    Another client may delete and recreate the znode between the read and the write. If the new znode has reached the
    same version number, ZooKeeper accepts the write. The update detects this afterwards, and raises ``QuorateError``.

    Args:
        client: A started ``KazooClient``, or Quorate's ``AsyncClient``.
        path: The znode's path.
        default: The value that is passed to ``change`` if the znode is missing. The znode is then created, but its
            parent must exist.

    Examples:
        >>> guests = optimistic.Znode(zk, "/guests", default=b"alice")
        >>> updated = await optimistic.aupdate(guests, lambda names: names + b",bob")
        >>> updated.value
        b'alice,bob'
    """

    _kind = "the znode"

    def __init__(self, client: Any, path: str, *, default: bytes | None = None) -> None:
        is_async = hasattr(client, "__aenter__")
        super().__init__(_KazooInterface(client) if is_async else client, path, default, is_async=is_async)

    async def _attempt(self, change: Callable[[Any], Any], version: str | None) -> Versioned[Any]:
        try:
            return await super()._attempt(change, version)
        except MissingValueError, VersionMismatchError:
            # Sync and try once more, because this server may lag behind the one at which the caller saw the znode. The
            # retry is safe, because nothing was written.
            await resolved(self._client.sync(self._key))
        return await super()._attempt(change, version)

    async def _get(self) -> KeyState | None:
        try:
            data, stat = await resolved(self._client.get(self._key))
        except Exception as error:
            if getattr(error, "code", None) == Code.NO_NODE:
                return None
            raise
        return _state(data, stat)

    async def _put(self, old: KeyState | None, value: bytes) -> KeyState | None:
        try:
            if old is None:
                _, stat = await resolved(self._client.create(self._key, value, include_data=True))
            else:
                stat = await resolved(self._client.set(self._key, value, old.metadata.version))
        except Exception as error:
            code = getattr(error, "code", None)
            if _is_conflict(old, code):
                return None
            if code in _REJECTIONS:
                raise
            raise self._unknown(error) from error
        if old is not None and stat.czxid != old.metadata.czxid:
            raise QuorateError(
                f"{self} was deleted and created again during the update, which has overwritten its data"
            )
        return _state(value, stat)


def _state(data: bytes | None, stat: Any) -> KeyState:
    return KeyState(data or b"", str(stat.mzxid), stat)


def _is_conflict(old: KeyState | None, code: int | None) -> bool:
    return code == Code.NODE_EXISTS if old is None else code in (Code.BAD_VERSION, Code.NO_NODE)
