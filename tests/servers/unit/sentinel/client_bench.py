"""A sentinel with a fake clock, disk and client connections. The monitor, commands and handlers are the real ones."""

from tests.support.clock import Clock

from quorate.common.disk import File
from quorate.servers.sentinel.commands import dispatch
from quorate.servers.sentinel.config.model import MasterConfig, SentinelConfig
from quorate.servers.sentinel.monitor.monitor import Monitor
from quorate.servers.sentinel.monitor.persistence import SaveCallback
from quorate.servers.sentinel.monitor.services import ProcessCallbacks
from quorate.servers.sentinel.protocol.resp import ReplyParser, Value, command
from quorate.servers.sentinel.server.connection import Client, SentinelServer
from quorate.servers.sentinel.server.process import ServerProcess
from quorate.servers.sentinel.server.pubsub import Channels


class FakeConnection:
    """A fake client connection, which sends requests and records the replies."""

    certificate = b""

    def __init__(self, bench: Bench, host: str) -> None:
        self.peer = (host, 50000)
        self.local = ("127.0.0.1", 26379)
        self.sent = b""
        """The bytes that the server has written since the last ``read_replies``."""
        self.open = True
        self.reading = True
        self.unread = 0
        """The number of bytes that the client has not read."""
        self.handler: Client = bench.clients.accept()
        self._bench = bench
        self._replies = ReplyParser()
        self.handler.connected(self)

    # ---- Connection

    def write(self, data: bytes) -> None:
        assert self.open
        self.sent += data

    def send_file(self, file: File, offset: int, length: int) -> None:
        raise NotImplementedError

    def close(self) -> None:
        self.abort()

    def abort(self) -> None:
        if self.open:
            self.open = False
            self._bench.env.call_soon(lambda: self.handler.closed("closed here"))

    def pause_reading(self) -> None:
        self.reading = False

    def resume_reading(self) -> None:
        self.reading = True

    def queued(self) -> int:
        return self.unread

    # ---- The client's side

    def send(self, *requests: str | bytes) -> None:
        """Send the requests in one chunk. Strings are split into words and encoded, and bytes are sent unchanged."""
        assert self.open, "the connection is closed"
        assert self.reading, "the server has paused reading"
        self.handler.received(b"".join(one if isinstance(one, bytes) else command(*one.split(" ")) for one in requests))

    def read_replies(self) -> list[Value]:
        """Return the replies that have arrived since the last call."""
        data, self.sent = self.sent, b""
        return self._replies.feed(data)

    def execute(self, *requests: str) -> list[Value]:
        self.send(*requests)
        return self.read_replies()


class Bench:
    def __init__(self, config: SentinelConfig | None = None) -> None:
        self.env = Clock()
        self.config = config or SentinelConfig()
        self.config.my_id = "f" * 40
        self.config.masters["m"] = MasterConfig("m", "10.0.0.1", 6379, 2)
        self.saves: list[SaveCallback] = []
        """The callbacks of pending saves. Call one with None to complete it."""
        self.names: dict[str, list[str]] = {}
        """The addresses of host names. The lookup of any other name fails."""
        self.channels = Channels()
        callbacks = ProcessCallbacks(
            self._save,
            lambda host, done: done(self.names.get(host)),
            lambda event, text, level: (self.channels.publish(event, text), None)[1],
            lambda path, arguments: None,
            lambda: None,
        )
        self.monitor = Monitor(self.env, self.config, callbacks)
        self.clients = SentinelServer(self.env, self.config, self.monitor, self.channels, ServerProcess(), dispatch.run)
        self.monitor.start()

    def _save(self, done: SaveCallback) -> None:
        self.saves.append(done)

    def client(self, host: str = "127.0.0.1") -> FakeConnection:
        return FakeConnection(self, host)

    def saved(self) -> None:
        """Complete all pending saves."""
        while self.saves:
            self.saves.pop(0)(None)
