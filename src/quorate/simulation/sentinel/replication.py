"""The replication of a simulated Redis server, as Redis 7.0 does it: a stream of commands, whose bytes are counted, under an id that changes with each master.

A replica that goes over to another master goes on where it was (partial resynchronisation) if the new master's stream once had that id up to there, and still
holds the bytes. Otherwise it is sent everything, and what it had alone is lost. Only the snapshot's format is ours: no real server ever reads it.
"""

import json
from random import Random
from typing import TYPE_CHECKING, Final

from quorate.common.environment import Connection
from quorate.sentinel.protocol.requests import Requests
from quorate.sentinel.protocol.resp import command
from quorate.simulation.engine.scheduler import SECOND

if TYPE_CHECKING:
    from quorate.simulation.sentinel.redis import Server

NO_ID: Final = "0" * 40
_CONNECT_MS: Final = 5000


class Peer:
    """One end of a connection: the parts of a ``Handler`` that all have in common."""

    def __init__(self) -> None:
        self.connection: Connection | None = None
        """None before it is made and after its end."""

    def connected(self, connection: Connection) -> None:
        self.connection = connection

    def write(self, data: bytes) -> None:
        if self.connection is not None:
            self.connection.write(data)

    def close(self) -> None:
        connection, self.connection = self.connection, None
        if connection is not None:
            connection.close()

    def writing_paused(self) -> None: ...

    def writing_resumed(self) -> None: ...


class History:
    """The stream so far. ``offset`` counts its bytes; up to ``until2`` it was also that of ``id2``."""

    def __init__(self, random: Random, backlog: int) -> None:
        self._random = random
        self._most = backlog
        self._kept = bytearray()
        self.replace(self._new_id(), 0)

    def _new_id(self) -> str:
        return f"{self._random.getrandbits(160):040x}"

    def replace(self, id_: str, offset: int) -> None:
        self.id, self.offset, self.id2, self.until2 = id_, offset, NO_ID, -1
        self._kept.clear()

    def feed(self, data: bytes) -> None:
        self.offset += len(data)
        self._kept += data
        if len(self._kept) > 2 * self._most:
            del self._kept[: -self._most]

    def branch(self, id_: str = "") -> None:
        """From here on it is another master's."""
        self.id2, self.until2, self.id = self.id, self.offset, id_ or self._new_id()

    def since(self, id_: str, offset: int) -> bytes | None:
        """What a replica lacks that has the stream ``id_`` up to ``offset``; None if that cannot be told."""
        missing = self.offset - offset
        known = id_ == self.id or (id_ == self.id2 and offset <= self.until2)
        if not known or not 0 <= missing <= min(len(self._kept), self._most):
            return None
        return bytes(self._kept[len(self._kept) - missing :])


class MasterLink(Peer):
    """A replica's connection to its master. ``up`` once the stream flows; ``takeover``: the master is asked to become one first (FAILOVER)."""

    def __init__(self, server: "Server", takeover: bool) -> None:
        super().__init__()
        self.up = self.was_up = self.over = False
        self._server = server
        self._takeover = takeover
        self._buffer = b""
        self._snapshot = ("", 0)
        """Id and offset of the one that is awaited."""
        self._stream = Requests()
        self._heard_at = server.env.now()
        assert server.master is not None
        server.env.connect(*server.master, self, _CONNECT_MS)

    def connected(self, connection: Connection) -> None:
        if self.over:
            connection.abort()
            return
        super().connected(connection)
        history = self._server.history
        known = (history.id, history.offset + 1) if self._server.resumable else ("?", -1)
        takeover = ("FAILOVER",) if self._takeover else ()
        self.write(command("REPLCONF", "listening-port", self._server.port) + command("PSYNC", *known, *takeover))

    def tick(self) -> None:
        """Every second."""
        if self._server.env.now() - self._heard_at > self._server.options["link_timeout"] + SECOND:
            self.closed("timed out")
        elif self.up:
            self.acknowledge()

    def acknowledge(self) -> None:
        self.write(command("REPLCONF", "ACK", self._server.history.offset))

    def received(self, data: bytes) -> None:
        self._heard_at = self._server.env.now()
        self._buffer += data
        while not self.over and not self.up:
            line, found, rest = self._buffer.partition(b"\r\n")
            size = int(line[1:]) if found and line[:1] == b"$" else 0
            if not found or len(rest) < size:
                return
            self._buffer = rest[size:]
            self._answered(line.decode().split(), rest[:size])
        requests, self._buffer = self._stream.feed(self._buffer), b""
        for request in requests:
            if not self.over:
                self._server.replicated(request)

    def _answered(self, words: list[str], snapshot: bytes) -> None:
        server, history = self._server, self._server.history
        if words[0] == "+FULLRESYNC":
            server.resumable = False
            self._snapshot = (words[1], int(words[2]))
            server.takeover_over(True)
        elif words[0] == "+CONTINUE":
            if words[1] != history.id:
                history.branch(words[1])
                server.drop_replicas()
            server.takeover_over(True)
            self._begin()
        elif words[0][0] == "$":
            server.drop_replicas()
            server.disk.data = {key.encode(): value.encode() for key, value in json.loads(snapshot).items()}
            history.replace(*self._snapshot)
            self._begin()
        elif words[0] != "+OK":
            self.closed("refused")
            server.takeover_over(False)

    def _begin(self) -> None:
        self.up = self.was_up = self._server.resumable = True
        self.acknowledge()

    def closed(self, reason: str) -> None:
        if not self.over:
            self.close()
            self._server.link_lost(self)

    def close(self) -> None:
        self.over, self.up = True, False
        super().close()
