"""Turns each write request into a transaction, on the leader (PrepRequestProcessor.java).

A request is checked against the future tree: the applied tree plus the outstanding changes of all proposed
transactions. So applying a transaction never fails, and many can be in flight at once. A failed request becomes an
Error transaction, which is logged and consumes a zxid. A failed multi becomes a Multi of Errors.

Each transaction carries the digest of the resulting tree, if digests are enabled. As in Apache, a failed single request
carries none. This module does not track sessions. It only ensures that no ephemeral node outlives its session: a
session that is closing or unknown cannot create one.
"""

import struct
from typing import Final

from quorate.common.jute import INT
from quorate.errors import RemoteProtocolError
from quorate.servers.zookeeper.config.request_settings import RequestSettings
from quorate.servers.zookeeper.protocol.acl import OPEN_ACL, Acl, intern_acl
from quorate.servers.zookeeper.protocol.constants import (
    ADMIN,
    CONFIG_NODE,
    CONTAINER_OWNER,
    CREATE,
    DELETE,
    EPHEMERAL,
    EPHEMERAL_SEQUENTIAL,
    MAX_TTL,
    PERSISTENT_SEQUENTIAL,
    PERSISTENT_SEQUENTIAL_WITH_TTL,
    PERSISTENT_WITH_TTL,
    QUOTA_ROOT,
    READ,
    TTL_OWNER_MASK,
    WRITE,
    Code,
    Op,
)
from quorate.servers.zookeeper.protocol.paths import SYSTEM_NODES, parent_path, valid_name, valid_path
from quorate.servers.zookeeper.protocol.requests import (
    NO_TTL,
    MultiOp,
    RequestError,
    read_create,
    read_delete,
    read_multi,
    read_path,
    read_reconfig,
    read_set_acl,
    read_set_data,
    read_ttl,
)
from quorate.servers.zookeeper.protocol.txns import (
    Check,
    CloseSession,
    Create,
    CreateSession,
    Delete,
    Error,
    Multi,
    Record,
    SetAcl,
    SetData,
    Txn,
    pack_record,
)
from quorate.servers.zookeeper.server.auth import expansion, fix_acl
from quorate.servers.zookeeper.server.reconfig import Reconfigurer
from quorate.servers.zookeeper.server.request import ServerRequest
from quorate.servers.zookeeper.tree.data_tree import DataTree
from quorate.servers.zookeeper.tree.digest import node_digest
from quorate.servers.zookeeper.tree.outstanding_changes import ChangeRecord, change_of, copy_change
from quorate.servers.zookeeper.tree.permissions import permitted
from quorate.servers.zookeeper.tree.quota import exceeds, is_valid_write

# Plain ints, because looking up an enum member costs more than the comparison.
_OP_CHECK: Final = int(Op.CHECK)
_OP_CLOSE_SESSION: Final = int(Op.CLOSE_SESSION)
_OP_CREATE: Final = int(Op.CREATE)
_OP_CREATE2: Final = int(Op.CREATE2)
_OP_CREATE_CONTAINER: Final = int(Op.CREATE_CONTAINER)
_OP_CREATE_TTL: Final = int(Op.CREATE_TTL)
_OP_CREATE_SESSION: Final = int(Op.CREATE_SESSION)
_OP_DELETE: Final = int(Op.DELETE)
_OP_MULTI: Final = int(Op.MULTI)
_OP_SET_DATA: Final = int(Op.SET_DATA)

RECORD_SLACK = 1024
"""The bytes by which a log record may exceed jute.maxbuffer (jute.maxbuffer.extrasize), so that any request fits."""
_GROWTH = 128
"""An upper bound of the bytes that a transaction adds to a request without ``auth``: headers, digest and suffix."""
_PART_GROWTH = 16
"""The same bound for one part of a multi."""

_INT_MAX: Final = 0x7FFFFFFF


def _next_version(current: int, expected: int) -> int:
    """Return the next version, if ``expected`` matches or is -1. Raises RequestError(BAD_VERSION)."""
    if expected != current and expected != -1:
        raise RequestError(Code.BAD_VERSION)
    if current == _INT_MAX:
        return -_INT_MAX - 1
    # Skip -1, which a client could not use as an expected version (ZOOKEEPER-4743).
    return current + 1 if current != -2 else 0


class PrepRequestProcessor:
    """Turns requests into transactions. The caller must report applied zxids to ``applied``, in order.

    All outstanding changes of a path share one ChangeRecord, which is updated in place. ``_order`` has one entry per
    change, so that a path is dropped when its newest change is applied. A request changes nothing before its last
    check, except for the parts of a multi, which are rolled back if a later part fails.
    """

    __slots__ = (
        "_changes",
        "_closing",
        "_digest",
        "_digests",
        "_limit",
        "_opening",
        "_order",
        "_quotas",
        "_reconfigurer",
        "_settings",
        "_small",
        "_tree",
        "_undo",
    )

    def __init__(self, tree: DataTree, settings: RequestSettings, reconfigurer: Reconfigurer) -> None:
        self._reconfigurer = reconfigurer
        self._tree = tree
        self._settings = settings
        self._digests = settings.digest_enabled
        self._quotas = settings.enforce_quota
        self._limit = settings.max_buffer + RECORD_SLACK
        """The maximum size of a transaction, in bytes."""
        self._small = self._limit - _GROWTH
        """A request body up to this size cannot exceed the limit, unless its ACL uses ``auth``."""
        self._changes: dict[str, ChangeRecord] = {}
        self._order: list[tuple[int, str]] = []
        """The (zxid, path) of the outstanding changes, oldest first."""
        self._digest = 0
        """The tree's digest after all prepared transactions."""
        self._undo: dict[str, ChangeRecord | None] | None = None
        """While a multi is being prepared, the change records as they were before it."""
        self._opening: dict[int, int] = {}
        """The sessions whose creation is outstanding, with its zxid."""
        self._closing: dict[int, int] = {}
        """The sessions whose close is outstanding, with its zxid."""

    def prepare(self, request: ServerRequest, zxid: int, time_ms: int) -> Txn:
        """Return the transaction for a request, with this zxid and wall-clock time. Invalid requests do not raise."""
        if not self._order:
            self._digest = self._tree.digest
        digest: int | None = None
        try:
            record = self._record(request, zxid, time_ms)
            if self._digests:
                digest = self._digest
        except RequestError as error:
            record = Error(error.code)
        except struct.error, RemoteProtocolError:
            record = Error(Code.MARSHALLING_ERROR)
        return Txn(request.session, request.cxid, zxid, time_ms, record, digest)

    def applied(self, zxid: int) -> None:
        """Drop the outstanding changes up to ``zxid``, which the tree has applied."""
        order = self._order
        if order:
            changes = self._changes
            if order[-1][0] <= zxid:
                order.clear()
                changes.clear()
            else:
                count = 0
                for at, path in order:
                    if at > zxid:
                        break
                    count += 1
                    change = changes.get(path)
                    if change is not None and change.zxid <= zxid:
                        del changes[path]
                del order[:count]
        if self._opening:
            self._opening = {session: at for session, at in self._opening.items() if at > zxid}
        if self._closing:
            self._closing = {session: at for session, at in self._closing.items() if at > zxid}

    @property
    def outstanding(self) -> int:
        """The number of outstanding changes."""
        return len(self._order)

    # ---- requests

    def _record(self, request: ServerRequest, zxid: int, time: int) -> Record:
        op = request.op
        body = request.body
        if op == _OP_MULTI:
            return self._multi(request, zxid, time)
        if op == _OP_CLOSE_SESSION:
            return self._close_session(request.session, zxid)
        if self._closing and request.session in self._closing and op != _OP_CREATE_SESSION:
            raise RequestError(Code.SESSION_EXPIRED)
        if op == _OP_SET_DATA:
            path, data, version, _ = read_set_data(body, 0)
            return self._set_data(request, zxid, time, path, data, version)
        if op == _OP_CREATE or op == _OP_CREATE2 or op == _OP_CREATE_CONTAINER or op == _OP_CREATE_TTL:
            path, data, acl, flags, end = read_create(body, 0)
            ttl = read_ttl(body, end) if op == _OP_CREATE_TTL else NO_TTL
            return self._create(request, zxid, time, op, path, data, acl, flags, ttl)
        if op == _OP_DELETE:
            path, version, _ = read_delete(body, 0)
            return self._delete(request, zxid, path, version)
        if op == Op.SET_ACL:
            path, acl, version = read_set_acl(body)
            return self._set_acl(request, zxid, path, acl, version)
        if op == Op.DELETE_CONTAINER:
            return self._delete_container(request, zxid, read_path(body, 0)[0])
        if op == _OP_CREATE_SESSION:
            timeout: int = INT.unpack_from(body)[0]
            self._opening[request.session] = zxid
            self._closing.pop(request.session, None)
            return CreateSession(timeout)
        if op == Op.RECONFIG:
            return self._reconfig(request, zxid, time)
        # Apache treats a check outside a multi as an unknown request.
        raise RequestError(Code.UNIMPLEMENTED)

    def _set_data(
        self, request: ServerRequest, zxid: int, time: int, path: str, data: bytes | None, expected: int
    ) -> SetData:
        change = self._find(path)
        if change is None:
            raise RequestError(Code.NO_NODE if valid_path(path) else Code.BAD_ARGUMENTS)
        if change.acl is not OPEN_ACL:
            self._require(change.acl, WRITE, request)
        if path.startswith(QUOTA_ROOT) and not is_valid_write(path, data):
            raise RequestError(Code.BAD_ARGUMENTS)
        if self._quotas:
            old = change.data
            self._check_quota(path, (0 if data is None else len(data)) - (0 if old is None else len(old)), 0)
        version = _next_version(change.version, expected)
        record = SetData(path, data, version)
        if len(request.body) > self._small:
            self._check_size(record)
        if self._undo is not None:
            self._save_for_undo(path)
        change.data = data
        change.version = version
        change.mtime = time
        change.mzxid = zxid
        self._changed(path, change, zxid)
        return record

    def _reconfig(self, request: ServerRequest, zxid: int, time: int) -> SetData:
        data = self._reconfigurer.prepare(read_reconfig(request.body), zxid).text
        change = self._find(CONFIG_NODE)
        assert change is not None, "the configuration node cannot be deleted"
        self._require(change.acl, WRITE, request)
        record = SetData(CONFIG_NODE, data, -1, Op.RECONFIG)
        self._check_size(record)
        change.data = data
        change.version = -1
        change.mtime = time
        change.mzxid = zxid
        self._changed(CONFIG_NODE, change, zxid)
        return record

    def _create(
        self,
        request: ServerRequest,
        zxid: int,
        time: int,
        op: int,
        path: str,
        data: bytes | None,
        request_acl: Acl,
        flags: int,
        ttl: int,
    ) -> Create:
        if not 0 <= flags <= PERSISTENT_SEQUENTIAL_WITH_TTL:
            raise RequestError(Code.BAD_ARGUMENTS)
        if flags == PERSISTENT_WITH_TTL or flags == PERSISTENT_SEQUENTIAL_WITH_TTL:
            if not self._settings.extended_types_enabled:
                raise RequestError(Code.UNIMPLEMENTED)
            if not 0 < ttl <= MAX_TTL:
                raise RequestError(Code.BAD_ARGUMENTS)
        elif op == _OP_CREATE_TTL:
            # Apache accepts a negative TTL here, and then crashes when it applies the transaction.
            raise RequestError(Code.BAD_ARGUMENTS)
        ephemeral = flags == EPHEMERAL or flags == EPHEMERAL_SEQUENTIAL
        if ephemeral and request.session not in self._tree.sessions and request.session not in self._opening:
            # As in Apache, only the leader's own clients get the specific error for a local session.
            own = self._settings.local_sessions and request.origin == 0
            raise RequestError(Code.EPHEMERAL_ON_LOCAL_SESSION if own else Code.SESSION_EXPIRED)
        slash = path.rfind("/")
        if slash < 0 or "\0" in path:
            raise RequestError(Code.BAD_ARGUMENTS)
        acl = request_acl
        if acl is not OPEN_ACL:
            self._check_expansion(request, [acl])
            acl = intern_acl(fix_acl(acl, request.identities, self._settings.logins.schemes))
        above = path[:slash] or "/"
        parent = self._find(above)
        if parent is None:
            raise RequestError(Code.NO_NODE)
        if parent.acl is not OPEN_ACL:
            self._require(parent.acl, CREATE, request)
        if flags == PERSISTENT_SEQUENTIAL or flags == EPHEMERAL_SEQUENTIAL or flags == PERSISTENT_SEQUENTIAL_WITH_TTL:
            path += f"{parent.cversion:010d}"
        # The parent exists, so only the name needs a check. A last slash at index 1 means the path is "//name".
        if slash == 1 or not valid_name(path[slash + 1 :]):
            raise RequestError(Code.NODE_EXISTS if path == "/" else Code.BAD_ARGUMENTS)
        if self._exists(path):
            raise RequestError(Code.NODE_EXISTS)
        if parent.owner != 0 and self._is_session(parent.owner):
            raise RequestError(Code.NO_CHILDREN_FOR_EPHEMERALS)
        if path.startswith(QUOTA_ROOT) and not is_valid_write(path, data):
            raise RequestError(Code.BAD_ARGUMENTS)
        if self._quotas:
            self._check_quota(path, 0 if data is None else len(data), 1)
        owner = 0
        if op == _OP_CREATE_CONTAINER:
            owner = CONTAINER_OWNER
            ephemeral = False
        elif op == _OP_CREATE_TTL:
            owner = TTL_OWNER_MASK | ttl
        elif ephemeral:
            owner = request.session
        cversion = parent.cversion + 1 if parent.cversion != _INT_MAX else -_INT_MAX - 1
        record = Create(op, path, data, acl, ephemeral, cversion, ttl)
        if len(request.body) > self._small or (acl is not OPEN_ACL and _uses_auth_scheme(request_acl)):
            self._check_size(record)
        if self._undo is not None:
            self._save_for_undo(above)
            self._save_for_undo(path)
        parent.children += 1
        if cversion > parent.cversion:
            parent.cversion = cversion
            parent.pzxid = zxid
        self._changed(above, parent, zxid)
        self._changed(path, ChangeRecord(data, acl, owner, zxid, time), zxid)
        return record

    def _delete(self, request: ServerRequest, zxid: int, path: str, expected: int) -> Delete:
        above = parent_path(path)
        parent = self._parent_of_deleted(path, above)
        if parent.acl is not OPEN_ACL:
            self._require(parent.acl, DELETE, request)
        change = self._find(path)
        if change is None:
            raise RequestError(Code.NO_NODE)
        if expected != change.version and expected != -1:
            raise RequestError(Code.BAD_VERSION)
        if change.children > 0:
            raise RequestError(Code.NOT_EMPTY)
        self._deleted(path, change, above, parent, zxid)
        return Delete(_OP_DELETE, path)

    def _delete_container(self, request: ServerRequest, zxid: int, path: str) -> Delete:
        if request.session != 0:
            # Only the server may send this request, because it bypasses ACLs.
            raise RequestError(Code.BAD_ARGUMENTS)
        above = parent_path(path)
        parent = self._parent_of_deleted(path, above)
        change = self._find(path)
        if change is None:
            raise RequestError(Code.NO_NODE)
        if change.children > 0:
            raise RequestError(Code.NOT_EMPTY)
        if change.owner == 0 or self._is_session(change.owner):
            # The path was recreated as another kind of node after the server selected it.
            raise RequestError(Code.BAD_VERSION)
        self._deleted(path, change, above, parent, zxid)
        return Delete(Op.DELETE_CONTAINER, path)

    def _set_acl(self, request: ServerRequest, zxid: int, path: str, request_acl: Acl, expected: int) -> SetAcl:
        if not valid_path(path):
            raise RequestError(Code.BAD_ARGUMENTS)
        self._check_expansion(request, [request_acl])
        acl = fix_acl(request_acl, request.identities, self._settings.logins.schemes)
        change = self._find(path)
        if change is None:
            raise RequestError(Code.NO_NODE)
        if change.acl is not OPEN_ACL:
            self._require(change.acl, ADMIN, request)
        version = _next_version(change.aversion, expected)
        record = SetAcl(path, intern_acl(acl), version)
        if len(request.body) > self._small or _uses_auth_scheme(request_acl):
            self._check_size(record)
        change.acl = record.acl
        change.aversion = version
        self._changed(path, change, zxid)
        return record

    def _check(self, request: ServerRequest, path: str, expected: int) -> Check:
        change = self._find(path)
        if change is None:
            raise RequestError(Code.NO_NODE if valid_path(path) else Code.BAD_ARGUMENTS)
        if change.acl is not OPEN_ACL:
            self._require(change.acl, READ, request)
        return Check(path, _next_version(change.version, expected))

    def _multi(self, request: ServerRequest, zxid: int, time: int) -> Multi:
        try:
            parts = read_multi(request.body)
        except RequestError:
            raise RequestError(Code.MARSHALLING_ERROR) from None
        self._check_expansion(request, [part.acl for part in parts if part.acl is not OPEN_ACL])
        digest = self._digest
        undo = self._undo = {}
        records: list[Record] = []
        code: int = Code.OK
        try:
            if parts and self._closing and request.session in self._closing:
                raise RequestError(Code.SESSION_EXPIRED)
            for part in parts:
                records.append(self._part(request, zxid, time, part))
        except RequestError as error:
            code = error.code
        finally:
            self._undo = None
        multi = Multi(records)
        if code == Code.OK:
            grown = any(part.acl is not OPEN_ACL and _uses_auth_scheme(part.acl) for part in parts)
            if (grown or len(request.body) + _PART_GROWTH * len(parts) > self._small) and len(
                pack_record(multi)
            ) > self._small:
                self._roll_back(undo, zxid, digest)
                raise RequestError(Code.MARSHALLING_ERROR)
            return multi
        self._roll_back(undo, zxid, digest)
        failed = len(records)
        results: list[Record] = [Error(Code.OK)] * failed
        results.append(Error(code))
        results += [Error(Code.RUNTIME_INCONSISTENCY)] * (len(parts) - failed - 1)
        return Multi(results)

    def _part(self, request: ServerRequest, zxid: int, time: int, part: MultiOp) -> Record:
        op = part.op
        if op == _OP_SET_DATA:
            return self._set_data(request, zxid, time, part.path, part.data, part.version)
        if op == _OP_DELETE:
            return self._delete(request, zxid, part.path, part.version)
        if op == _OP_CHECK:
            return self._check(request, part.path, part.version)
        return self._create(request, zxid, time, op, part.path, part.data, part.acl, part.flags, part.ttl)

    def _roll_back(self, undo: dict[str, ChangeRecord | None], zxid: int, digest: int) -> None:
        order = self._order
        while order and order[-1][0] == zxid:
            order.pop()
        changes = self._changes
        for path, change in undo.items():
            if change is not None:
                changes[path] = change
            else:
                changes.pop(path, None)
        self._digest = digest

    def _close_session(self, session: int, zxid: int) -> CloseSession:
        if session == 0:
            raise RequestError(Code.BAD_ARGUMENTS)
        paths = set(self._tree.ephemerals.get(session, ()))
        for path, change in self._changes.items():
            if change.alive and change.owner == session:
                paths.add(path)
            else:
                paths.discard(path)
        ordered = sorted(paths)
        # A session may own very many nodes. They share one ChangeRecord, because a deleted node's record never changes.
        deleted = ChangeRecord(None, OPEN_ACL, 0, zxid, 0)
        deleted.alive = False
        changes, nodes = self._changes, self._tree.nodes
        counts: dict[str, int] = {}
        for path in ordered:
            self._digest -= changes[path].digest if path in changes else nodes[path].digest
            changes[path] = deleted
            self._order.append((zxid, path))
            above = parent_path(path)
            counts[above] = counts.get(above, 0) + 1
        for above, count in counts.items():
            parent = self._find(above)
            assert parent is not None, "every node but the root has a parent"
            parent.children -= count
            parent.pzxid = zxid
            self._changed(above, parent, zxid)
        self._closing[session] = zxid
        return CloseSession(ordered)

    # ---- the future tree

    def _find(self, path: str) -> ChangeRecord | None:
        """Return the future state of a node, or None. A new record is not stored until ``_changed`` is called."""
        change = self._changes.get(path)
        if change is not None:
            return change if change.alive else None
        node = self._tree.nodes.get(path)
        return None if node is None else change_of(node)

    def _exists(self, path: str) -> bool:
        change = self._changes.get(path)
        return path in self._tree.nodes if change is None else change.alive

    def _changed(self, path: str, change: ChangeRecord, zxid: int) -> None:
        if self._digests:
            new = node_digest(path, change)
            self._digest += new - change.digest
            change.digest = new
        change.zxid = zxid
        self._changes[path] = change
        self._order.append((zxid, path))

    def _deleted(self, path: str, change: ChangeRecord, above: str, parent: ChangeRecord, zxid: int) -> None:
        if self._undo is not None:
            self._save_for_undo(above)
            self._save_for_undo(path)
        parent.children -= 1
        parent.pzxid = zxid
        self._changed(above, parent, zxid)
        self._digest -= change.digest
        change.digest = 0
        change.alive = False
        change.zxid = zxid
        self._changes[path] = change
        self._order.append((zxid, path))

    def _save_for_undo(self, path: str) -> None:
        undo = self._undo
        assert undo is not None, "only a multi is rolled back"
        if path not in undo:
            change = self._changes.get(path)
            undo[path] = None if change is None else copy_change(change)

    # ---- checks

    def _parent_of_deleted(self, path: str, above: str) -> ChangeRecord:
        if "/" not in path or "\0" in path or path in SYSTEM_NODES:
            raise RequestError(Code.BAD_ARGUMENTS)
        parent = self._find(above)
        if parent is None:
            raise RequestError(Code.NO_NODE)
        return parent

    def _require(self, acl: Acl, perm: int, request: ServerRequest) -> None:
        if not self._settings.skip_acl and not permitted(acl, perm, request.identities):
            raise RequestError(Code.NO_AUTH)

    def _is_session(self, owner: int) -> bool:
        """Return whether a non-zero ephemeralOwner is a session. TTL marks count only with extendedTypesEnabled."""
        if owner == CONTAINER_OWNER:
            return False
        return not (self._settings.extended_types_enabled and owner >> 56 == -1)

    def _check_quota(self, path: str, more_bytes: int, more_nodes: int) -> None:
        if exceeds(self._tree.nodes, self._tree.limited, path, more_bytes, more_nodes):
            raise RequestError(Code.QUOTA_EXCEEDED)

    def _check_expansion(self, request: ServerRequest, acls: list[Acl]) -> None:
        """Check the size as ``_check_size`` does, but before the expansion of ``auth`` allocates memory."""
        if acls and expansion(acls, request.identities, self._settings.logins.schemes) > self._small:
            raise RequestError(Code.MARSHALLING_ERROR)

    def _check_size(self, record: Record) -> None:
        if len(pack_record(record)) > self._small:
            # A larger record could be logged but never read again (ZOOKEEPER-3496).
            raise RequestError(Code.MARSHALLING_ERROR)


def _uses_auth_scheme(acl: Acl) -> bool:
    """Return whether the ACL uses ``auth``, which expands to an unknown size."""
    return any(entry.scheme == "auth" for entry in acl)
