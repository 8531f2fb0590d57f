"""The replication stream of a simulated Redis 7.0 server: commands, counted in bytes, under a replication id.

The id changes with each master. A replica that moves to another master resynchronizes partially if the new master's
stream had the replica's id up to its offset, and the backlog still has the missing bytes. Otherwise it gets a full
resync, and loses the writes that only it had. The snapshot format is our own, because no real server reads it.
"""

from random import Random
from typing import Final

from quorate.common.environment import Connection

NO_ID: Final = "0" * 40


class RedisHandler:
    """The common part of the simulated ``Handler`` classes: one end of a connection."""

    def __init__(self) -> None:
        self.connection: Connection | None = None
        """The connection. It is None before it is established and after it is closed."""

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


class ReplicationBacklog:
    """The replication stream. ``offset`` counts its bytes. Up to ``until2``, it is also the stream of ``id2``."""

    def __init__(self, random: Random, backlog: int) -> None:
        self._random = random
        self.capacity = backlog
        self._buffer = bytearray()
        self.active = False
        """False until the server has had a replica or a master. Until then, writes do not advance the offset."""
        self.replace(self._new_id(), 0)

    def _new_id(self) -> str:
        return f"{self._random.getrandbits(160):040x}"

    def replace(self, id_: str, offset: int) -> None:
        self.id, self.offset, self.id2, self.until2 = id_, offset, NO_ID, -1
        self._buffer.clear()

    def activate(self) -> None:
        """Begin the stream for the first replica. It gets a new id, because the offset omits the earlier writes."""
        self.replace(self._new_id(), self.offset)
        self.active = True

    def feed(self, data: bytes) -> None:
        if not self.active:
            return
        self.offset += len(data)
        self._buffer += data
        if len(self._buffer) > 2 * self.capacity:
            del self._buffer[: -self.capacity]

    def branch(self, id_: str = "") -> None:
        """Continue the stream under a new replication id."""
        self.id2, self.until2, self.id = self.id, self.offset, id_ or self._new_id()

    def since(self, id_: str, offset: int) -> bytes | None:
        """Return the bytes after ``offset`` of the stream ``id_``, or None if a partial resync is impossible."""
        missing = self.offset - offset
        known = id_ == self.id or (id_ == self.id2 and offset <= self.until2)
        if not self.active or not known or not 0 <= missing <= min(len(self._buffer), self.capacity):
            return None
        return bytes(self._buffer[len(self._buffer) - missing :])
