"""ZooKeeper's requests, as rules see them."""

from struct import pack, unpack_from
from typing import Final

from quorate.runtime.net.request_rules import FramedRequest
from quorate.zookeeper.protocol.constants import Code, Op
from quorate.zookeeper.protocol.requests import RequestError, read_multi, read_multi_read, read_path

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
_FAILED_PART: Final = pack(">i?", -1, False)
"""The start of the results of a multi that failed. Its header has no error."""


def parse(frame: bytes, opening: bytes) -> FramedRequest | None:
    """See ``request_rules.Parser``. The first frame is the handshake."""
    xid, op = unpack_from(">4si", frame)
    if not opening or op not in OPERATIONS:
        return None
    try:
        paths = _paths(op, frame[8:])
    except RequestError:
        return None

    def error(name: str, response: bytes) -> bytes:
        return pack(">i4s8si", 16, xid, response[8:16], Code[name])

    def rejected(response: bytes) -> bool:
        failed = any(response[16:20]) or (op == Op.MULTI and response.startswith(_FAILED_PART, 20))
        return failed and OPERATIONS[op] in _WRITES

    exists = pack(">i4siic?", 14, xid, Op.EXISTS, 1, b"/", False)
    return FramedRequest(OPERATIONS[op], {"path": paths}, xid, exists, error, rejected)


def _paths(op: int, body: bytes) -> list[str]:
    if op == Op.MULTI:
        return [part.path for part in read_multi(body)]
    if op == Op.MULTI_READ:
        return [path for _, path in read_multi_read(body)]
    return [read_path(body, 0)[0]] if op in _WITH_PATH else []
