"""The specification of ZooKeeper's tree: the effect of each transaction, and the result code of each request.

It is independent of the server's tree, and simple enough to verify by reading. Sources: "ZooKeeper Programmer's Guide",
chapters "The ZooKeeper Data Model" and "ZooKeeper Stat Structure"; PrepRequestProcessor.java for the order of errors.
"""

from collections.abc import Iterator, Mapping
from typing import Any, Final

from quorate.servers.zookeeper.protocol.constants import CONTAINER_OWNER, Code, Op
from quorate.servers.zookeeper.protocol.txns import (
    Check,
    CloseSession,
    Create,
    CreateSession,
    Delete,
    Error,
    Multi,
    Record,
    SetData,
    Txn,
)

ANY_VERSION: Final = -1

Change = tuple[str, str]
"""A change that can trigger a watch: its kind ("created", "deleted", "changed" or "child") and the path."""


class InvalidTransactionError(Exception):
    """The transaction cannot be applied to this tree."""


class DataNode:
    """One node. ``creates`` counts all children that were ever created, which numbers sequential nodes."""

    def __init__(self, data: bytes, zxid: int, owner: int) -> None:
        self.data = data
        self.czxid = self.mzxid = self.pzxid = zxid
        self.version = 0
        self.aversion = 0
        self.creates = 0
        self.owner = owner
        self.children: set[str] = set()

    def stat(self) -> dict[str, int]:
        return {
            "czxid": self.czxid,
            "mzxid": self.mzxid,
            "pzxid": self.pzxid,
            "version": self.version,
            # This counts the creates and the deletes of children.
            "cversion": 2 * self.creates - len(self.children),
            "aversion": self.aversion,
            # Clients do not see the container marker.
            "ephemeralOwner": 0 if self.owner == CONTAINER_OWNER else self.owner,
            "dataLength": len(self.data),
            "numChildren": len(self.children),
        }


class Tree:
    """The reference model of ZooKeeper's data tree."""

    def __init__(self) -> None:
        self.nodes = {
            "/": DataNode(b"", 0, 0),
            "/zookeeper": DataNode(b"", 0, 0),
            "/zookeeper/quota": DataNode(b"", 0, 0),
            "/zookeeper/config": DataNode(b"", 0, 0),
        }
        self.nodes["/"].children = {"zookeeper"}
        self.nodes["/zookeeper"].children = {"quota", "config"}
        self.closed: dict[int, int] = {}
        """The zxid at which each session was closed or expired."""

    # ---- Transactions

    def apply(self, txn: Txn) -> Iterator[Change]:
        """Apply a transaction, and yield its changes as they happen. Raise InvalidTransactionError if it is invalid."""
        session, zxid, record = txn.session, txn.zxid, txn.record
        changes_tree = not isinstance(record, Error | CloseSession | CreateSession)
        if session in self.closed and changes_tree:
            raise InvalidTransactionError(f"session {session:#x} was closed at {self.closed[session]:#x}")
        if isinstance(record, CloseSession):
            gone = sorted((path for path, node in self.nodes.items() if node.owner == session), reverse=True)
            for path in gone:
                yield from self._delete(path, zxid)
            self.closed.setdefault(session, zxid)
        elif isinstance(record, Multi):
            for part in record.parts:
                yield from self._apply(part, session, zxid)
        else:
            yield from self._apply(record, session, zxid)

    def _apply(self, record: Record, session: int, zxid: int) -> Iterator[Change]:
        if isinstance(record, Create):
            if record.path in self.nodes:
                raise InvalidTransactionError(f"{record.path} already exists")
            parent = self.node(parent_of(record.path))
            owner = CONTAINER_OWNER if record.op == Op.CREATE_CONTAINER else session if record.ephemeral else 0
            parent.children.add(record.path.rpartition("/")[2])
            parent.creates += 1
            parent.pzxid = zxid
            self.nodes[record.path] = DataNode(record.data or b"", zxid, owner)
            yield "created", record.path
            yield "child", parent_of(record.path)
        elif isinstance(record, Delete):
            if self.node(record.path).children:
                raise InvalidTransactionError(f"{record.path} has children")
            yield from self._delete(record.path, zxid)
        elif isinstance(record, SetData):
            node = self.node(record.path)
            if record.version != node.version + 1 and record.op != Op.RECONFIG:
                raise InvalidTransactionError(f"{record.path} has version {node.version}, not {record.version - 1}")
            node.data = record.data or b""
            node.version = record.version
            node.mzxid = zxid
            yield "changed", record.path
        elif not isinstance(record, Error | CreateSession | Check):
            raise InvalidTransactionError(f"{type(record).__name__} is an unexpected record type")

    def _delete(self, path: str, zxid: int) -> Iterator[Change]:
        parent = self.node(parent_of(path))
        del self.nodes[path]
        parent.children.remove(path.rpartition("/")[2])
        parent.pzxid = zxid
        yield "deleted", path
        yield "child", parent_of(path)

    def node(self, path: str) -> DataNode:
        node = self.nodes.get(path)
        if node is None:
            raise InvalidTransactionError(f"{path} does not exist")
        return node

    # ---- Requests

    def expected_code(self, name: str, path: str | None, value: Mapping[str, Any]) -> int | list[int]:
        """Return the result code that a write must get now. For a multi that fails, return the code of each part."""
        if name == "multi":
            return self._expected_multi(value["ops"])
        if name in ("close", "sync"):
            return Code.OK
        assert path is not None
        return _PendingTree(self).take(name, path, value)

    def _expected_multi(self, ops: list[Any]) -> int | list[int]:
        draft = _PendingTree(self)
        for number, (name, path, value) in enumerate(ops):
            code = draft.take(name, path, value)
            if code:
                after = len(ops) - number - 1
                return [Code.OK] * number + [code] + [Code.RUNTIME_INCONSISTENCY] * after
        return Code.OK


class _NodeSummary:
    """The fields of a node that determine the results of requests."""

    def __init__(self, version: int, children: int, creates: int, ephemeral: bool) -> None:
        self.version = version
        self.children = children
        self.creates = creates
        self.ephemeral = ephemeral


class _PendingTree:
    """An overlay of the tree with the effects of some requests."""

    def __init__(self, tree: Tree) -> None:
        self._tree = tree
        self._summaries: dict[str, _NodeSummary | None] = {}

    def _summary(self, path: str) -> _NodeSummary | None:
        if path not in self._summaries:
            node = self._tree.nodes.get(path)
            if node is None:
                self._summaries[path] = None
            else:
                ephemeral = node.owner not in (0, CONTAINER_OWNER)
                self._summaries[path] = _NodeSummary(node.version, len(node.children), node.creates, ephemeral)
        return self._summaries[path]

    def take(self, name: str, path: str, value: Mapping[str, Any]) -> int:
        if name == "create":
            return self._create(path, value)
        summary = self._summary(path)
        if summary is None:
            return Code.NO_NODE
        if value["version"] not in (ANY_VERSION, summary.version):
            return Code.BAD_VERSION
        if name == "set":
            summary.version += 1
        elif name == "delete":
            if summary.children:
                return Code.NOT_EMPTY
            self._summaries[path] = None
            parent = self._summary(parent_of(path))
            assert parent is not None
            parent.children -= 1
        return Code.OK

    def _create(self, path: str, value: Mapping[str, Any]) -> int:
        parent = self._summary(parent_of(path))
        if parent is None:
            return Code.NO_NODE
        if value.get("sequential"):
            path = sequential_name(path, parent.creates)
        if self._summary(path) is not None:
            return Code.NODE_EXISTS
        if parent.ephemeral:
            return Code.NO_CHILDREN_FOR_EPHEMERALS
        parent.creates += 1
        parent.children += 1
        self._summaries[path] = _NodeSummary(0, 0, 0, bool(value.get("ephemeral")))
        return Code.OK


def sequential_name(path: str, creates: int) -> str:
    return f"{path}{creates:010d}"


def parent_of(path: str) -> str:
    return path.rpartition("/")[0] or "/"
