"""The requests of the store's own protocol, as rules see them."""

from struct import unpack_from
from typing import Final

from quorate.kv.protocol import commands, wire
from quorate.runtime.net.request_rules import FramedRequest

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
"""The names by op and kind of command."""
ERRORS: Final = {
    "NOT_LEADER": (wire.NOT_LEADER, wire.U16.pack(0)),
    "UNKNOWN": (wire.UNKNOWN, b""),
    "REFUSED": (wire.REFUSED, b"an injected fault"),
    "UNAVAILABLE": (wire.UNAVAILABLE, b""),
    "BUSY": (wire.BUSY, b""),
}
SELECTORS: Final = ("key",)

_FORWARDER: Final = bytes((0, 0, 0, 0, wire.HELLO))
"""The id and op with which a member opens a connection to the leader. The ids of clients start at 1."""


def parse(frame: bytes, opening: bytes) -> FramedRequest | None:
    """See ``request_rules.Parser``."""
    id_, op = unpack_from(">IB", frame)
    body, kind = frame[5:], 0
    if op == wire.DECISION:
        op, body = int.from_bytes(body[:1]), body[1:]
    if op == wire.WRITE:
        kind = commands.HEAD.unpack_from(body, wire.U32.size)[1]
        body = body[wire.U32.size + commands.HEAD.size :]
    if (op, kind) not in OPERATIONS or opening.startswith(_FORWARDER, 4):
        return None
    names = {"key": [key.decode(errors="surrogateescape") for key in _keys(op, kind, body)]}
    no_op = wire.request(id_, wire.STATUS, b"")
    return FramedRequest(
        OPERATIONS[op, kind],
        names,
        frame[:4],
        no_op,
        error=lambda name, _: wire.reply(id_, *ERRORS[name]),
        rejected=lambda response: op == wire.WRITE and wire.HEAD.unpack_from(response)[2] != wire.DONE,
    )


def _keys(op: int, kind: int, body: bytes) -> list[bytes]:
    """Return the keys that a request reads or writes. A range counts as its start."""
    if op == wire.GET:
        return [body[wire.GET_HEAD.size :]]
    if op in (wire.LIST, wire.WATCH):
        return [wire.unpack_key(body, (wire.LIST_HEAD if op == wire.LIST else wire.U64).size)[0]]
    if kind == commands.SEQUENCE:
        return [key for commit in commands.sequence_of(body) for key in _keys(op, commands.COMMIT, commit)]
    if kind == commands.PREPARE:
        return _keys(op, commands.COMMIT, commands.prepare_of(body)[3])
    return [write.key for write in commands.commit_of(body)[1]] if kind == commands.COMMIT else []
