"""ZooKeeper's requests, as rules see them."""

from struct import Struct, pack
from typing import Final

from quorate.faults.adapter import Adapter, Protocol
from quorate.faults.request import SUCCESS, Request, RequestOutcome
from quorate.servers.zookeeper.protocol.constants import HELPER_XID, Code, Op
from quorate.servers.zookeeper.protocol.requests import RequestError, read_multi, read_multi_read, read_path

_WITH_PATH: Final[dict[int, str]] = {
    **dict.fromkeys((Op.CREATE, Op.CREATE2, Op.CREATE_CONTAINER, Op.CREATE_TTL), "create"),
    **dict.fromkeys((Op.GET_CHILDREN, Op.GET_CHILDREN2), "getChildren"),
    Op.DELETE: "delete",
    Op.EXISTS: "exists",
    Op.GET_DATA: "getData",
    Op.SET_DATA: "setData",
    Op.GET_ACL: "getACL",
    Op.SET_ACL: "setACL",
    Op.SYNC: "sync",
    Op.ADD_WATCH: "addWatch",
    Op.CHECK_WATCHES: "checkWatches",
    Op.REMOVE_WATCHES: "removeWatches",
    Op.GET_EPHEMERALS: "getEphemerals",
    Op.GET_ALL_CHILDREN_NUMBER: "getAllChildrenNumber",
}
OPERATIONS: Final[dict[int, str]] = {
    **_WITH_PATH,
    Op.MULTI: "multi",
    Op.MULTI_READ: "multiRead",
    Op.PING: "ping",
    Op.CLOSE_SESSION: "closeSession",
}
ERRORS: Final = [code.name for code in Code if code]
SELECTORS: Final = ("path",)

_WRITES: Final = ("create", "delete", "setData", "setACL", "multi")
RETRIABLE: Final = dict.fromkeys((*_WITH_PATH.values(), "multi", "multiRead"), Code.OPERATION_TIMEOUT.name)
PERMANENT: Final = dict.fromkeys((*_WRITES, "getData", "getChildren", "getACL"), Code.NO_AUTH.name)
EXPIRABLE: Final = tuple(name for name in dict.fromkeys(OPERATIONS.values()) if name != "closeSession")

_ERROR_NAMES: Final = {code.value: code.name for code in Code if code}
_OWN_XID: Final = b"\x7f\xff\xff\xff"
_REQUEST: Final = Struct(">4xIi")
"""The xid and the op of a request."""
_ERROR: Final = Struct(">16xi")
"""The error of a response."""
_SESSION: Final = Struct(">12xq4x16s")
"""The session id and the password of a ConnectResponse."""
_PART: Final = Struct(">i?ii")
"""The result of one operation of a multi that failed: its header, and its error."""


def selectors_of(operation: str) -> tuple[str, ...]:
    return () if operation in ("ping", "closeSession") else SELECTORS


class ZooKeeperAdapter(Adapter[Request]):
    """One connection to ZooKeeper. The first message in each direction is the handshake."""

    service = "zookeeper"
    closes_with_session = True

    def __init__(self) -> None:
        self._greeted = self._accepted = self._own = False
        self.session: tuple[int, bytes] | None = None
        """The id and the password of the connection's session, once the server has accepted it."""

    def parse(self, message: bytes) -> Request | None:
        if not self._greeted:
            self._greeted = True
            return None
        xid, op = _REQUEST.unpack_from(message)
        # Recognize Quorate's helpers by their range of xids. Remember the result for the whole connection, because a
        # helper's pings have the same fixed xid as those of any client.
        self._own |= HELPER_XID <= xid < 2 * HELPER_XID
        if op not in OPERATIONS:
            return None
        try:
            paths = _paths(op, message[12:])
        except RequestError:
            return None
        write = OPERATIONS[op] in _WRITES
        return Request(OPERATIONS[op], {"path": paths}, message[4:8], write, own=self._own, sessions=("session",))

    def response_id(self, message: bytes) -> bytes | None:
        if not self._accepted:
            self._accepted = True
            if len(message) >= _SESSION.size:
                self.session = _SESSION.unpack_from(message)
            return None
        return message[4:8]

    def outcome(self, request: Request, response: bytes) -> RequestOutcome:
        code, at = _ERROR.unpack_from(response)[0], 20
        # A failed multi has no error in its header, so find the first operation whose result has one.
        while not code and request.operation == "multi" and response.startswith(pack(">i?", -1, False), at):
            code, at = _PART.unpack_from(response, at)[3], at + _PART.size
        return RequestOutcome(_ERROR_NAMES.get(code, str(code))) if code else SUCCESS[request.write]

    def no_op(self, request: Request) -> bytes:
        return pack(">i4siic?", 14, request.id, Op.EXISTS, 1, b"/", False)

    def end_session(self, session: str, request: Request) -> tuple[bytes, bytes]:
        """Return a closeSession request, which is also what ZooKeeper submits internally when a session expires."""
        return pack(">i4si", 8, _OWN_XID, Op.CLOSE_SESSION), _OWN_XID

    def error(self, request: Request, name: str, response: bytes) -> bytes:
        return pack(">i4s8si", 16, request.id, response[8:16], Code[name])


def _paths(op: int, body: bytes) -> list[str]:
    if op in _WITH_PATH:
        return [read_path(body, 0)[0]]
    if op == Op.MULTI:
        return [part.path for part in read_multi(body)]
    if op == Op.MULTI_READ:
        return [path for _, path in read_multi_read(body)]
    return []


PROTOCOL: Final = Protocol(
    adapters=lambda: ZooKeeperAdapter,
    operations=OPERATIONS.values(),
    errors=ERRORS,
    selectors=SELECTORS,
    selectors_of=selectors_of,
    retriable=RETRIABLE,
    permanent=PERMANENT,
    expirable=EXPIRABLE,
)
