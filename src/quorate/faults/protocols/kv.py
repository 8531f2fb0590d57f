"""The requests of the store's own protocol, as rules see them."""

from typing import Final

from quorate.faults.adapter import Adapter, Protocol
from quorate.faults.request import SUCCESS, Request, RequestOutcome
from quorate.servers.kv.protocol import commands, wire

OPERATIONS: Final = {
    (wire.GET, 0): "get",
    (wire.LIST, 0): "list",
    (wire.WATCH, 0): "watch",
    (wire.KEEP_ALIVE, 0): "keep_alive",
    (wire.WRITE, commands.COMMIT): "write",
    (wire.WRITE, commands.SEQUENCE): "write",
    (wire.WRITE, commands.PREPARE): "prepare",
    (wire.WRITE, commands.FINISH): "finish",
    (wire.WRITE, commands.GRANT_LEASE): "grant_lease",
    (wire.WRITE, commands.REVOKE_LEASES): "revoke_lease",
}
"""The operation names that rules use, by op code and kind of command."""
ERRORS: Final = {
    "NOT_LEADER": (wire.NOT_LEADER, wire.U16.pack(0)),
    "UNKNOWN": (wire.UNKNOWN, b""),
    "REFUSED": (wire.REFUSED, b"an injected fault"),
    "UNAVAILABLE": (wire.UNAVAILABLE, b""),
    "BUSY": (wire.BUSY, b""),
}
SELECTORS: Final = ("key", "client")
RETRIABLE: Final = dict.fromkeys(OPERATIONS.values(), "BUSY")
PERMANENT: Final = dict.fromkeys(("get", "list", "write", "prepare", "grant_lease"), "REFUSED")

_ERROR_NAMES: Final = {wire.COMPACTED: "COMPACTED", **{status: name for name, (status, _) in ERRORS.items()}}
_FORWARDER: Final = bytes((0, 0, 0, 0, wire.HELLO))
"""The id and op with which a member opens a connection to the leader. The ids of clients start at 1."""


def selectors_of(operation: str) -> tuple[str, ...]:
    return SELECTORS if operation in ("get", "list", "watch", "write", "prepare") else ("client",)


class KvAdapter(Adapter[Request]):
    """One connection to the store."""

    service = "kv"

    def __init__(self) -> None:
        self._client = ""

    def parse(self, message: bytes) -> Request | None:
        op, body, kind = message[8], message[9:], 0
        self.opaque = message.startswith(_FORWARDER, 4)
        if op == wire.HELLO and body[4:]:
            self._client = body[4:].decode(errors="replace")
        if op == wire.DECISION:
            op, body = int.from_bytes(body[:1]), body[1:]
        if op == wire.WRITE:
            kind = commands.HEAD.unpack_from(body, wire.U32.size)[1]
            body = body[wire.U32.size + commands.HEAD.size :]
        if (op, kind) not in OPERATIONS:
            return None
        names = {"key": [key.decode(errors="surrogateescape") for key in _keys(op, kind, body)]}
        return Request(
            OPERATIONS[op, kind],
            names,
            message[4:8],
            write=op == wire.WRITE,
            client=self._client,
            blocking=op == wire.WATCH,
        )

    def outcome(self, request: Request, response: bytes) -> RequestOutcome:
        status = wire.HEAD.unpack_from(response)[2]
        if status in (wire.DONE, wire.EVENTS):
            return SUCCESS[request.write]
        return RequestOutcome(_ERROR_NAMES.get(status, str(status)))

    def no_op(self, request: Request) -> bytes:
        return wire.request(int.from_bytes(request.id), wire.STATUS, b"")

    def error(self, request: Request, name: str, response: bytes) -> bytes:
        return wire.reply(int.from_bytes(request.id), *ERRORS[name])


def _keys(op: int, kind: int, body: bytes) -> list[bytes]:
    """Return the keys that a request reads or writes. For a range, only its start key is returned."""
    if op == wire.GET:
        return [body[wire.GET_HEAD.size :]]
    if op in (wire.LIST, wire.WATCH):
        return [wire.unpack_key(body, (wire.LIST_HEAD if op == wire.LIST else wire.U64).size)[0]]
    if kind == commands.SEQUENCE:
        return [key for commit in commands.sequence_of(body) for key in _keys(op, commands.COMMIT, commit)]
    if kind == commands.PREPARE:
        return _keys(op, commands.COMMIT, commands.prepare_of(body)[3])
    return [write.key for write in commands.commit_of(body)[1]] if kind == commands.COMMIT else []


PROTOCOL: Final = Protocol(
    adapters=lambda: KvAdapter,
    operations=OPERATIONS.values(),
    errors=ERRORS,
    selectors=SELECTORS,
    selectors_of=selectors_of,
    retriable=RETRIABLE,
    permanent=PERMANENT,
)
