"""Requests to an ensemble of ZooKeeper's, Apache's or ours, by whichever client: answered together, in time, and never sent twice.

If the answer to a write is lost, the write may have been done. The caller has to look.

A session sees what it has seen once, and what came after, on whichever member it is. A new session does not know what the one before it saw. So requests
that have to see one history are sent together, and are answered in one session or not at all.
"""

import re
from collections.abc import Sequence
from typing import Any, Protocol

from quorate.errors import QuorateError, UsageError
from quorate.zookeeper.client import Reply
from quorate.zookeeper.protocol.constants import Code

_PATH = re.compile(r"(/[^/\x00-\x1f\x7f-\x9f\ud800-\uf8ff\ufff0-\uffff]+)+\Z")
_FRAME_BYTES = 64
"""More than a request, an operation of one, and an entry of an ACL need besides their texts."""
_REASONS: dict[int, str] = {
    Code.NO_AUTH: "its ACL does not allow that",
    Code.NO_CHILDREN_FOR_EPHEMERALS: "its parent is ephemeral",
    Code.NODE_EXISTS: "it exists",
    Code.NOT_EMPTY: "it has children",
}
_REJECTIONS = {Code.NO_NODE, Code.BAD_VERSION, *_REASONS}


class EnsembleError(QuorateError):
    """The ensemble does not answer, or not as it should. What was asked may have been done, or be done yet."""


class Rejection:
    """What was asked cannot be done as things are. ``code``: ZooKeeper's; ``index``: of the operation to blame, in a multi."""

    __slots__ = ("code", "index")

    def __init__(self, code: int, index: int = 0) -> None:
        self.code = code
        self.index = index


class Operation:
    """A request, or one of those that are done together or not at all. ``version``: only if the znode has it, -1 for any."""

    __slots__ = ("acl", "kind", "path", "value", "version")

    def __init__(self, kind: str, path: str, value: bytes = b"", version: int = -1, acl: Sequence[Any] = ()) -> None:
        self.kind = kind
        self.path = path
        self.value = value
        self.version = version
        self.acl = list(acl)

    def size(self) -> int:
        """In bytes, at most."""
        return len(self.path.encode()) + len(self.value) + _FRAME_BYTES * (1 + len(self.acl))

    def __repr__(self) -> str:
        return f"Operation({self.kind!r}, {self.path!r}, {self.value!r}, {self.version})"


Request = Operation | Sequence[Operation]
"""Several are a multi."""


def create(path: str, value: bytes = b"", acl: Sequence[Any] = ()) -> Operation:
    return Operation("create", path, value, acl=acl)


def replace(path: str, value: bytes, version: int = -1) -> Operation:
    return Operation("set", path, value, version)


def delete(path: str, version: int = -1) -> Operation:
    return Operation("delete", path, version=version)


def check(path: str, version: int = -1) -> Operation:
    """That the znode is there, and has that version."""
    return Operation("check", path, version=version)


def get(path: str) -> Operation:
    """Its value and its stat."""
    return Operation("get", path)


def exists(path: str) -> Operation:
    """Its stat, None if there is no such znode."""
    return Operation("exists", path)


def children(path: str) -> Operation:
    """Their names, and the stat."""
    return Operation("children", path)


def check_path(path: Any) -> str:
    """Raises UsageError for what is no znode's path, or that of the root."""
    if not isinstance(path, str) or not _PATH.match(path) or {".", ".."} & set(path.split("/")):
        raise UsageError(f"{path!r} is no path of a znode, expected one like /app/leader")
    return path


class Connection(Protocol):
    """A client of an ensemble. ``name`` tells its addresses, ``chroot`` is the path below which it works, or empty."""

    name: str
    chroot: str

    def request(self, requests: Sequence[Request], seconds: float) -> Sequence[Reply]:
        """The reply to each, in one session. Raises EnsembleError."""

    def close(self) -> None: ...


class Ensemble:
    """``seconds``: how long an answer is waited for."""

    def __init__(self, connection: Connection, seconds: float) -> None:
        self.connection = connection
        self.seconds = seconds

    def close(self) -> None:
        self.connection.close()

    def request(self, *requests: Request, synced: bool = False) -> list[Any]:
        """The answer to each, in one session; Refused where that is the answer. ``synced``: after the member that answers has caught up with the leader.
        Raises EnsembleError."""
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
        """All or none. Why not; None if all are done. Raises EnsembleError."""
        return self._several([operations])[0]

    def one_by_one(self, operations: Sequence[Operation]) -> list[Rejection | None]:
        """Each by itself: why it cannot be done, None if it is done. Raises EnsembleError."""
        return self._several([[operation] for operation in operations])

    def _several(self, multis: Sequence[Sequence[Operation]]) -> list[Rejection | None]:
        results = self.request(*multis)
        for operations, result in zip(multis, results, strict=True):
            if not isinstance(result, Rejection) and len(result) != len(operations):
                raise EnsembleError(
                    f"ZooKeeper at {self.connection.name}: {len(result)} results of {len(operations)} operations"
                )
        return [result if isinstance(result, Rejection) else None for result in results]


def describe_rejection(operation: Operation, refused: Rejection) -> str:
    """A sentence for the user."""
    code = refused.code
    if code == Code.BAD_VERSION:
        message = "it has been changed" if operation.kind == "check" else f"its version is not {operation.version}"
    elif code == Code.NO_NODE:
        message = "its parent does not exist" if operation.kind == "create" else "it does not exist"
    else:
        message = _REASONS.get(code) or _code_name(code)
    return f"znode {operation.path}: {message}"


def _code_name(code: int) -> str:
    """Servers may have errors that are newer than this."""
    return Code(code).name.lower().replace("_", " ") if code in Code.__members__.values() else f"error {code}"
