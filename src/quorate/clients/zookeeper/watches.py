"""The watches of a session, which the client restores on its next connection (ZKWatchManager.java)."""

from collections.abc import Iterator
from typing import Final

from quorate.clients.zookeeper.requests import Request
from quorate.common.jute import INT, LONG, pack_string
from quorate.servers.zookeeper.protocol.constants import Event, Op

_CHUNK_BYTES = 128 * 1024
"""The maximum bytes of paths in one request, which keeps it below the server's limit."""
_ONE_TIME_KINDS: Final = 3
"""The number of kinds of one-time watches. SetWatches supports only these; SetWatches2 also has persistent ones."""


class ClientWatchManager:
    """The watched paths of a session. A watch is removed when it fires, unless addWatch set it."""

    def __init__(self) -> None:
        # These dicts are sets with a deterministic order.
        self.data: dict[str, None] = {}
        self.exists: dict[str, None] = {}
        """The watches on nodes that did not exist."""
        self.children: dict[str, None] = {}
        self.persistent: dict[str, None] = {}
        self.recursive: dict[str, None] = {}

    def __len__(self) -> int:
        return sum(map(len, self._kinds()))

    def _kinds(self) -> tuple[dict[str, None], ...]:
        """Return the tables in the order of SetWatches2."""
        return self.data, self.exists, self.children, self.persistent, self.recursive

    def add(self, request: Request, found: bool) -> None:
        """Record the watch of a successful request. ``found`` says whether the node exists."""
        if request.op == Op.ADD_WATCH:
            kind = self.recursive if request.recursive else self.persistent
        elif request.op == Op.GET_CHILDREN2:
            kind = self.children
        else:
            kind = self.data if found else self.exists
        kind[request.path] = None

    def fired(self, event: int, path: str) -> None:
        """Remove the one-time watches on ``path`` that an event of type ``event`` has triggered."""
        if event != Event.CHILDREN_CHANGED:
            self.data.pop(path, None)
            self.exists.pop(path, None)
        if event in (Event.CHILDREN_CHANGED, Event.DELETED):
            self.children.pop(path, None)

    def pack(self, last_zxid: int) -> Iterator[tuple[int, bytes]]:
        """Yield the (type, body) of the requests that restore the watches.

        The server immediately triggers the watches on nodes that have changed since ``last_zxid``.
        """
        chunk: tuple[list[bytes], ...] = ([], [], [], [], [])
        size = 0
        for kind, paths in enumerate(self._kinds()):
            for path in paths:
                packed = pack_string(path)
                if size and size + len(packed) > _CHUNK_BYTES:
                    yield _request(last_zxid, chunk)
                    chunk, size = ([], [], [], [], []), 0
                chunk[kind].append(packed)
                size += len(packed)
        if size:
            yield _request(last_zxid, chunk)


def _request(last_zxid: int, chunk: tuple[list[bytes], ...]) -> tuple[int, bytes]:
    """Build one request. It uses setWatches2 only if needed, because servers before 3.6 do not support it."""
    op = Op.SET_WATCHES2 if any(chunk[_ONE_TIME_KINDS:]) else Op.SET_WATCHES
    lists = chunk if op == Op.SET_WATCHES2 else chunk[:_ONE_TIME_KINDS]
    return op, LONG.pack(last_zxid) + b"".join(INT.pack(len(paths)) + b"".join(paths) for paths in lists)
