"""Planted bugs in request processing: preparation, responses, reads, sync, watches and snapshots for learners."""

from collections.abc import Iterator
from functools import partial
from typing import Final

from tests.servers.mutation.bugs import Bug, Patch
from tests.servers.mutation.bugs.zab.options import LAGGING_FOLLOWERS, SLOW_WRITES

from lab.simulation.zookeeper.run import SIMULATION
from quorate.common.jute import LONG
from quorate.servers.consensus.zab.peer import Peer
from quorate.servers.zookeeper.persistence.snapshot import snapshot_stream
from quorate.servers.zookeeper.protocol.acl import Acl
from quorate.servers.zookeeper.protocol.constants import PERSISTENT_SEQUENTIAL, Code, Op
from quorate.servers.zookeeper.protocol.handshake import ConnectRequest, decode_connect_request
from quorate.servers.zookeeper.protocol.paths import parent_path
from quorate.servers.zookeeper.protocol.requests import RequestError
from quorate.servers.zookeeper.protocol.txns import Create, Multi, SetData, Txn
from quorate.servers.zookeeper.server import connection, prep_request_processor, reads
from quorate.servers.zookeeper.server.connection import ClientConnection, PendingRequest
from quorate.servers.zookeeper.server.member import ZooKeeperMember
from quorate.servers.zookeeper.server.prep_request_processor import PrepRequestProcessor
from quorate.servers.zookeeper.server.reads import READS, ReadClient
from quorate.servers.zookeeper.server.request import ServerRequest
from quorate.servers.zookeeper.server.server import LOCAL, Server
from quorate.servers.zookeeper.tree import watches
from quorate.servers.zookeeper.tree.data_tree import DataTree, TxnResult
from quorate.servers.zookeeper.tree.outstanding_changes import ChangeRecord
from quorate.servers.zookeeper.tree.watches import Watcher, WatchManager, WatchTable

_create = PrepRequestProcessor._create
_set_data = PrepRequestProcessor._set_data
_roll_back = PrepRequestProcessor._roll_back
_next_version = prep_request_processor._next_version
_process = Server._process
_route = Server._route
_request = ClientConnection._request
_committed = ClientConnection.committed
_restore_watches = reads._restore_watches
_apply_multi = DataTree._multi
_fire = WatchTable.fire
_RECURSIVE = watches._RECURSIVE

# ---- Preparation


def _any_version(current: int, expected: int) -> int:
    return _next_version(current, -1)


def _compare_with_applied(
    self: PrepRequestProcessor,
    request: ServerRequest,
    zxid: int,
    time: int,
    path: str,
    data: bytes | None,
    expected: int,
) -> SetData:
    node = self._tree.nodes.get(path)
    if node is not None and expected != -1:
        if expected != node.version:
            raise RequestError(Code.BAD_VERSION)
        expected = -1
    return _set_data(self, request, zxid, time, path, data, expected)


def _number_by_children(
    self: PrepRequestProcessor,
    request: ServerRequest,
    zxid: int,
    time: int,
    op: int,
    path: str,
    data: bytes | None,
    acl: Acl,
    flags: int,
    ttl: int,
) -> Create:
    parent = self._find(path[: path.rfind("/")] or "/")
    if parent is not None and flags & PERSISTENT_SEQUENTIAL:
        path += f"{parent.children:010d}"
        flags &= ~PERSISTENT_SEQUENTIAL
    return _create(self, request, zxid, time, op, path, data, acl, flags, ttl)


def _keep_parents(self: PrepRequestProcessor, undo: dict[str, ChangeRecord | None], zxid: int, digest: int) -> None:
    parents = {parent_path(path) for path in undo if path != "/"}
    changed = {path: self._changes[path] for path in sorted(parents) if path in self._changes}
    _roll_back(self, undo, zxid, digest)
    for path, change in changed.items():
        self._changes[path] = change
        self._order.append((zxid, path))


def _twice(self: Server, request: ServerRequest) -> None:
    _process(self, request)
    if request.origin != LOCAL and request.op in (Op.CREATE, Op.CREATE2, Op.SET_DATA, Op.DELETE):
        _process(self, request)


def _zxid_of_the_batch(self: Peer) -> int:
    leader = self.leader
    assert leader is not None
    return leader._proposed[0].zxid if leader._proposed else leader.next_zxid


# ---- Responses

_RESPONSE: Final = 1 << 20
_ERROR: Final = _RESPONSE + 1


def _return_body(tree: DataTree, body: bytes, client: ReadClient) -> bytes:
    return body


def _raise_error(tree: DataTree, body: bytes, client: ReadClient) -> bytes:
    raise RequestError(LONG.unpack(body)[0])


def _read_on_arrival(self: ClientConnection, xid: int, op: int, body: bytes, now: int) -> None:
    if op not in READS:
        _request(self, xid, op, body, now)
        return
    try:
        response = READS[op](self.server.tree, body, self)
        code: int = Code.NO_NODE
    except RequestError as error:
        response, code = None, error.code
    if response is None:
        self.pending.append(PendingRequest(xid, 0, _ERROR, LONG.pack(code), False, now))
    else:
        self.pending.append(PendingRequest(xid, 0, _RESPONSE, response, False, now))


def _complete_any_pending(self: ClientConnection, txn: Txn, result: TxnResult) -> None:
    if self.pending and self.pending[0].op == getattr(txn.record, "op", -1):
        txn.cxid = self.pending[0].cxid
    _committed(self, txn, result)


def _sync_here(self: Server, request: ServerRequest) -> None:
    core = self._core
    if request.op == Op.SYNC and core is not None and core.following:
        client = self.by_session.get(request.session)
        if client is not None and client.pending[0].cxid == request.cxid:
            client.synced(request.cxid)
            return
    _route(self, request)


def _seen_nothing(frame: bytes) -> ConnectRequest:
    request = decode_connect_request(frame)
    request.last_zxid = 0
    return request


def _named_by_the_log(self: ZooKeeperMember) -> tuple[int, Iterator[bytes]]:
    return self.store.last_zxid, snapshot_stream(self.server.tree)


# ---- Watches


def _notify_later(self: ClientConnection, frame: bytes) -> None:
    self.server.soon(lambda: self._send(frame))


def _fire_and_keep(self: WatchTable, path: str) -> dict[Watcher, int]:
    return dict(self.watchers.get(path, {}))


def _fire_the_first(self: WatchTable, path: str) -> dict[Watcher, int]:
    watchers = _fire(self, path)
    return dict(list(watchers.items())[:1])


def _restore_from_now(tree: DataTree, body: bytes, client: ReadClient, kinds: int) -> bytes:
    return _restore_watches(tree, LONG.pack((1 << 63) - 1) + body[8:], client, kinds)


def _fire_for_good(self: WatchTable, path: str) -> dict[Watcher, int]:
    watchers = self.watchers.pop(path, {})
    for watcher in watchers:
        self._forget(path, watcher)
    return watchers


def _restore_what_fires_once(tree: DataTree, body: bytes, client: ReadClient, kinds: int) -> bytes:
    return _restore_watches(tree, body, client, 3)


def _notify_parent_only(self: WatchManager, path: str, notified: dict[Watcher, int]) -> None:
    if path != "/":
        watchers = self.data_watchers.get(parent_path(path), {})
        notified.update((watcher, mode) for watcher, mode in watchers.items() if mode & _RECURSIVE)


def _silent_multi(self: DataTree, multi: Multi, txn: Txn, reply: bool) -> TxnResult:
    watches, self.watches = self.watches, WatchManager()
    try:
        return _apply_multi(self, multi, txn, reply)
    finally:
        self.watches = watches


_bug = partial(Bug, SIMULATION, without=("liar", "reconfig"))

BUGS: Final = (
    _bug(
        "version-ignored",
        "A request's expected version is not checked.",
        Patch(prep_request_processor, "_next_version", _any_version),
    ),
    _bug(
        "version-of-applied",
        "A version check ignores outstanding proposals.",
        Patch(PrepRequestProcessor, "_set_data", _compare_with_applied),
    ),
    _bug(
        "sequence-by-children",
        "A sequential node is numbered by the current number of children instead of the total ever created.",
        Patch(PrepRequestProcessor, "_create", _number_by_children),
    ),
    _bug(
        "multi-leaks",
        "A failed multi does not roll back its outstanding changes to parent nodes.",
        Patch(PrepRequestProcessor, "_roll_back", _keep_parents),
        issue="ZK-1624",
    ),
    _bug(
        "forwarded-twice",
        "A request that a learner forwards is executed twice.",
        Patch(Server, "_process", _twice),
    ),
    _bug(
        "zxid-reused",
        "All requests of a batch get the zxid of the first one.",
        Patch(Peer, "next_zxid", property(_zxid_of_the_batch)),
    ),
    _bug(
        "read-on-arrival",
        "A read is executed before the session's preceding write, but its response is sent after that write.",
        Patch(ClientConnection, "_request", _read_on_arrival),
        Patch(connection, "READS", {**READS, _RESPONSE: _return_body, _ERROR: _raise_error}),
    ),
    _bug(
        "reply-to-whoever-waits",
        "A transaction from a session's earlier connection completes a request of its new connection.",
        Patch(ClientConnection, "committed", _complete_any_pending),
        options={**SLOW_WRITES, "enabled": ["reset", "lagging", "slow_disk"], "faults": 100, "session_ticks": 20},
    ),
    _bug(
        "sync-at-follower",
        "A follower responds to sync without contacting the leader.",
        Patch(Server, "_route", _sync_here),
        issue="ZK-1675",
        options=LAGGING_FOLLOWERS,
    ),
    _bug(
        "seen-zxid-ignored",
        "A member accepts a client that has seen a later state than the member's.",
        Patch(connection, "decode_connect_request", _seen_nothing),
    ),
    _bug(
        "snap-named-by-log",
        "The snapshot for a learner carries the last logged zxid instead of the last applied one.",
        Patch(ZooKeeperMember, "snapshot_stream", _named_by_the_log),
        issue="ZK-3642",
        options={"commit_log": 1},
    ),
    _bug(
        "watch-after-reply",
        "A watch event is sent after the responses of its batch.",
        Patch(ClientConnection, "notify", _notify_later),
    ),
    _bug(
        "watch-fires-again",
        "A one-time watch stays after it has fired.",
        Patch(WatchTable, "fire", _fire_and_keep),
    ),
    _bug(
        "watch-fires-for-one",
        "Only the first of several watchers of a node is notified.",
        Patch(WatchTable, "fire", _fire_the_first),
    ),
    _bug(
        "watch-lost-at-reconnect",
        "Watches that a client restores on reconnect are not compared with the last state that it saw.",
        Patch(reads, "_restore_watches", _restore_from_now),
    ),
    _bug(
        "watch-silent-in-multi",
        "The changes of a multi trigger no watches.",
        Patch(DataTree, "_multi", _silent_multi),
    ),
    _bug(
        "lasting-watch-fires-once",
        "A persistent watch is removed after it has fired.",
        Patch(WatchTable, "fire", _fire_for_good),
    ),
    _bug(
        "lasting-watch-lost-at-reconnect",
        "Persistent watches are not restored on reconnect.",
        Patch(reads, "_restore_watches", _restore_what_fires_once),
    ),
    _bug(
        "recursive-watch-of-one-level",
        "A recursive watch covers only the direct children of its node.",
        Patch(WatchManager, "_add_recursive_above", _notify_parent_only),
        without=("failing_read", "liar", "reconfig"),
    ),
)
