"""A fake connection on a ``Clock``. The test decides when the client reads."""

from tests.support.clock import Clock

from quorate.common.disk import File
from quorate.common.environment import Handler
from quorate.runtime.net.stream import WRITE_HIGH_WATER


class FakeConnection:
    """A fake ``common.environment.Connection``."""

    certificate = b""
    peer = ("10.0.0.9", 50000)
    local = ("10.0.0.1", 1)

    def __init__(self, clock: Clock, handler: Handler) -> None:
        self.sent = b""
        """The bytes that the client has not read yet."""
        self._open = True
        self._reading = True
        self._clock = clock
        self._handler = handler
        self._paused = False
        handler.connected(self)

    def is_open(self) -> bool:
        return self._open

    def is_reading(self) -> bool:
        return self._reading

    def take(self) -> bytes:
        """Read all pending bytes, as the client."""
        data, self.sent = self.sent, b""
        if self._paused:
            self._paused = False
            self._handler.writing_resumed()
        return data

    def write(self, data: bytes) -> None:
        self.sent += data
        if len(self.sent) > WRITE_HIGH_WATER and not self._paused:
            self._paused = True
            self._handler.writing_paused()

    def send_file(self, file: File, offset: int, length: int) -> None:
        raise NotImplementedError

    def close(self) -> None:
        self.abort()

    def abort(self) -> None:
        if self._open:
            self._open = False
            self._clock.call_soon(lambda: self._handler.closed("closed here"))

    def pause_reading(self) -> None:
        self._reading = False

    def resume_reading(self) -> None:
        self._reading = True

    def queued(self) -> int:
        return len(self.sent)
