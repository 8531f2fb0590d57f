"""The replication of a simulated Redis server, as Redis 7.0 does it: a stream of commands, whose bytes are counted, under an id that changes with each master.

A replica that goes over to another master goes on where it was (partial resynchronisation) if the new master's stream once had that id up to there, and still
holds the bytes. Otherwise it is sent everything, and what it had alone is lost. Only the snapshot's format is ours: no real server ever reads it.
"""

from random import Random
from typing import Final

from quorate.common.environment import Connection

NO_ID: Final = "0" * 40


class RedisHandler:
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


class ReplicationBacklog:
    """The stream so far. ``offset`` counts its bytes; up to ``until2`` it was also that of ``id2``."""

    def __init__(self, random: Random, backlog: int) -> None:
        self._random = random
        self._capacity = backlog
        self._buffer = bytearray()
        self.replace(self._new_id(), 0)

    def _new_id(self) -> str:
        return f"{self._random.getrandbits(160):040x}"

    def replace(self, id_: str, offset: int) -> None:
        self.id, self.offset, self.id2, self.until2 = id_, offset, NO_ID, -1
        self._buffer.clear()

    def feed(self, data: bytes) -> None:
        self.offset += len(data)
        self._buffer += data
        if len(self._buffer) > 2 * self._capacity:
            del self._buffer[: -self._capacity]

    def branch(self, id_: str = "") -> None:
        """From here on it is another master's."""
        self.id2, self.until2, self.id = self.id, self.offset, id_ or self._new_id()

    def since(self, id_: str, offset: int) -> bytes | None:
        """What a replica lacks that has the stream ``id_`` up to ``offset``; None if that cannot be told."""
        missing = self.offset - offset
        known = id_ == self.id or (id_ == self.id2 and offset <= self.until2)
        if not known or not 0 <= missing <= min(len(self._buffer), self._capacity):
            return None
        return bytes(self._buffer[len(self._buffer) - missing :])
