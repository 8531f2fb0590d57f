"""Requests to a ZooKeeper ensemble (Apache's or Quorate's), independent of the client library.

Requests have a time limit and are never resent. If the response to a write is lost, the write may have been applied,
and the caller must check.

A session's reads are monotonic on any server, but a new session may see an older state than the previous one did. So
requests that must see a consistent sequence of states are sent together, and are served in one session or not at all.
"""

import re
from collections.abc import Sequence
from typing import Any, Protocol

from quorate.clients.zookeeper import Reply
from quorate.errors import QuorateError, UsageError
from quorate.servers.zookeeper.protocol.constants import Code

_PATH = re.compile(r"(/[^/\x00-\x1f\x7f-\x9f\ud800-\uf8ff\ufff0-\uffff]+)+\Z")
_FRAME_BYTES = 64
"""An upper bound on the overhead of a request, an operation or an ACL entry, excluding its strings."""
_REASONS: dict[int, str] = {
    Code.NO_AUTH: "its ACL does not allow that",
    Code.NO_CHILDREN_FOR_EPHEMERALS: "its parent is ephemeral",
    Code.NODE_EXISTS: "it exists",
    Code.NOT_EMPTY: "it has children",
}
_REJECTIONS = {Code.NO_NODE, Code.BAD_VERSION, *_REASONS}


class EnsembleError(QuorateError):
    """The ensemble did not respond, or responded unexpectedly. The request may have been applied, or may still be."""


class Rejection:
    """A request that ZooKeeper refused because of the current state of the znodes.

    Attributes:
        code: ZooKeeper's error code.
        index: The index of the failed operation in a multi.
    """

    def __init__(self, code: int, index: int = 0) -> None:
        self.code = code
        self.index = index


class Operation:
    """A request, or one operation of a multi. ``version`` is the expected version, or -1 for any."""

    def __init__(self, kind: str, path: str, value: bytes = b"", version: int = -1, acl: Sequence[Any] = ()) -> None:
        self.kind = kind
        self.path = path
        self.value = value
        self.version = version
        self.acl = list(acl)

    def size(self) -> int:
        """Return an upper bound on the encoded size, in bytes."""
        return len(self.path.encode()) + len(self.value) + _FRAME_BYTES * (1 + len(self.acl))

    def __repr__(self) -> str:
        return f"Operation({self.kind!r}, {self.path!r}, {self.value!r}, {self.version})"


Request = Operation | Sequence[Operation]
"""One operation, or a sequence of them, which is a multi."""


def create(path: str, value: bytes = b"", acl: Sequence[Any] = ()) -> Operation:
    return Operation("create", path, value, acl=acl)


def replace(path: str, value: bytes, version: int = -1) -> Operation:
    return Operation("set", path, value, version)


def delete(path: str, version: int = -1) -> Operation:
    return Operation("delete", path, version=version)


def check(path: str, version: int = -1) -> Operation:
    """Return an operation that checks that the znode exists and has this version."""
    return Operation("check", path, version=version)


def get(path: str) -> Operation:
    """Return a request for the znode's value and stat."""
    return Operation("get", path)


def exists(path: str) -> Operation:
    """Return a request for the znode's stat, whose result is None if the znode does not exist."""
    return Operation("exists", path)


def children(path: str) -> Operation:
    """Return a request for the names of the znode's children, and its stat."""
    return Operation("children", path)


def check_path(path: Any) -> str:
    """Return the path. Raises UsageError if it is not a valid znode path, or is the root."""
    if not isinstance(path, str) or not _PATH.match(path) or {".", ".."} & set(path.split("/")):
        raise UsageError(f"{path!r} is not a valid znode path, expected one like /app/leader")
    return path


class Connection(Protocol):
    """A client of an ensemble. ``name`` lists its addresses, and ``chroot`` is its base path or empty."""

    name: str
    chroot: str

    def request(self, requests: Sequence[Request], seconds: float) -> Sequence[Reply]:
        """Return the reply to each request, all from one session. Raises EnsembleError."""

    def close(self) -> None: ...


class Ensemble:
    """An ensemble behind a connection. ``seconds`` is the time limit of a request."""

    def __init__(self, connection: Connection, seconds: float) -> None:
        self.connection = connection
        self.seconds = seconds

    def close(self) -> None:
        self.connection.close()

    def request(self, *requests: Request, synced: bool = False) -> list[Any]:
        """Return the result or the ``Rejection`` of each request, all from one session.

        With ``synced``, the server first catches up with the leader. Raises EnsembleError.
        """
        if not synced:
            return [self._result(reply) for reply in self.connection.request(requests, self.seconds)]
        caught_up, *results = self.request(Operation("sync", "/"), *requests)
        if isinstance(caught_up, Rejection):
            raise self._error(caught_up.code)
        return results

    def _result(self, reply: Reply) -> Any:
        if not reply.code:
            return reply.value
        if reply.value is not None and reply.code in reply.value:
            return Rejection(reply.code, reply.value.index(reply.code))
        if reply.code in _REJECTIONS:
            return Rejection(reply.code)
        raise self._error(reply.code)

    def _error(self, code: int) -> EnsembleError:
        return EnsembleError(f"ZooKeeper at {self.connection.name}: {_code_name(code)}")

    def multi(self, operations: Sequence[Operation]) -> Rejection | None:
        """Apply the operations atomically. Return the rejection, or None on success. Raises EnsembleError."""
        return self.several([operations])[0]

    def several(self, multis: Sequence[Sequence[Operation]]) -> list[Rejection | None]:
        """Apply each multi separately, and return its rejection or None. Raises EnsembleError."""
        results = self.request(*multis)
        for operations, result in zip(multis, results, strict=True):
            if not isinstance(result, Rejection) and len(result) != len(operations):
                raise EnsembleError(
                    f"ZooKeeper at {self.connection.name}: {len(result)} results of {len(operations)} operations"
                )
        return [result if isinstance(result, Rejection) else None for result in results]


def describe_rejection(operation: Operation, refused: Rejection) -> str:
    """Return an error message for a rejected operation."""
    code = refused.code
    if code == Code.BAD_VERSION:
        message = "it has been changed" if operation.kind == "check" else f"its version is not {operation.version}"
    elif code == Code.NO_NODE:
        message = "its parent does not exist" if operation.kind == "create" else "it does not exist"
    else:
        message = _REASONS.get(code) or _code_name(code)
    return f"znode {operation.path}: {message}"


def _code_name(code: int) -> str:
    """Return the name of an error code. A newer server may send codes that are unknown here."""
    return Code(code).name.lower().replace("_", " ") if code in Code.__members__.values() else f"error {code}"
