"""The stand-in for Redis, and the servers' side of the connections that a sentinel opens."""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import lru_cache

from quorate.common.environment import BaseHandler, Connection
from quorate.demos.events import Text
from quorate.demos.playground.processes import PORT, address_of
from quorate.servers.sentinel.protocol.resp import ReplyParser, Value, encode, to_text


@lru_cache
def commands_in(data: bytes) -> list[list[str]]:
    """Return the commands of one write. A request has the format of a reply that is an array."""
    requests = (each for each in ReplyParser().feed(data) if isinstance(each, list))
    return [[to_text(word) for word in request if isinstance(word, bytes)] for request in requests]


class Described(bytes):
    """A reply that the reader is to deliver."""

    text: Text


class Session(BaseHandler):
    """A server's side of one connection. It passes each command to ``execute``, and responds with the result.

    If ``execute`` sets ``text``, that reply is ``Described``.
    """

    def __init__(self, execute: Callable[[Session, list[str]], Value]) -> None:
        self.is_subscribed = False
        self.text: Text | None = None
        self._execute = execute
        self._queued: list[list[str]] | None = None

    def connected(self, connection: Connection) -> None:
        self._connection = connection

    def send(self, value: Value) -> None:
        data = encode(value)
        if self.text:
            data = Described(data)
            data.text, self.text = self.text, None
        self._connection.write(data)

    def received(self, data: bytes) -> None:
        for command in commands_in(data):
            self.send(self._reply(command))

    def _reply(self, command: list[str]) -> Value:
        if command == ["MULTI"]:
            self._queued = []
            return "OK"
        if self._queued is None:
            return self._execute(self, command)
        if command != ["EXEC"]:
            self._queued.append(command)
            return "QUEUED"
        queued, self._queued = self._queued, None
        return [self._execute(self, each) for each in queued]

    def closed(self, reason: str) -> None:
        self.is_subscribed = False


@dataclass
class Redis:
    """A server. Its data and its master survive a crash.

    Attributes:
        master: The node from which it replicates, or None if it is a master.
        data: The names of its writes. Their number is its replication offset.
        starts: The number of its restarts.
        link: The number of its connection to its master, or 0 if it has none.
        is_synced: Whether its master's data has arrived on that connection.
        replicas: The offset that each connected replica has acknowledged.
        waiting: The offset and the number of replicas that each WAIT needs, by the name of its write.
    """

    node: int
    master: int | None
    data: list[str] = field(default_factory=list)
    starts: int = 0
    link: int = 0
    is_synced: bool = False
    replicas: dict[int, int] = field(default_factory=dict)
    waiting: dict[str, tuple[int, int]] = field(default_factory=dict)
    subscribers: list[Session] = field(default_factory=list)

    def publish(self, channel: str, payload: str) -> int:
        self.subscribers = [each for each in self.subscribers if each.is_subscribed]
        for subscriber in self.subscribers:
            subscriber.send([b"message", channel.encode(), payload.encode()])
        return len(self.subscribers)

    def info(self) -> bytes:
        lines = [f"run_id:{self.node}{self.starts:039}", f"master_repl_offset:{len(self.data)}"]
        if self.master is None:
            lines.append("role:master")
        else:
            lines += [
                "role:slave",
                f"master_host:{address_of(self.master)}",
                f"master_port:{PORT}",
                f"master_link_status:{'up' if self.is_synced else 'down'}",
                f"slave_repl_offset:{len(self.data)}",
            ]
        return "\r\n".join(lines).encode()
