"""Connections within one process. The registry reaches the server's own Zab member this way, so no port does."""

from collections.abc import Callable
from typing import Final

from quorate.common.delegating_environment import DelegatingEnvironment
from quorate.common.disk import File
from quorate.common.environment import MILLISECOND, Environment, Handler, Listener, Timer
from quorate.consul.server.multiplexer import VirtualListener

ADDRESS: Final = ("127.0.0.1", 0)


class InProcessNetwork(DelegatingEnvironment):
    """An environment with one listener, whatever the address. A dialler waits until the listener is ready."""

    def __init__(self, inner: Environment) -> None:
        super().__init__(inner)
        self._listeners: dict[tuple[str, int], Callable[[], Handler]] = {}
        self._ready = False
        self._waiting: dict[Handler, Timer] = {}

    def listen(
        self, host: str, port: int, accept: Callable[[], Handler], backlog: int = 0, *, members: bool = False
    ) -> Listener:
        return VirtualListener(self._listeners, ADDRESS, accept)

    def connect(self, host: str, port: int, handler: Handler, timeout_ms: int) -> None:
        self._waiting[handler] = self.call_at(self.now() + timeout_ms * MILLISECOND, lambda: self._fail(handler))
        self.call_soon(self._accept)

    def set_ready(self, ready: bool) -> None:
        """Say whether the listener's owner serves. Waiting diallers connect as soon as it does."""
        self._ready = ready
        self.call_soon(self._accept)

    def refuse_waiting(self) -> None:
        """Fail the waiting diallers now, so that they do not delay a shutdown."""
        for handler in list(self._waiting):
            self._fail(handler)

    def _fail(self, handler: Handler) -> None:
        self._waiting.pop(handler).cancel()
        handler.closed("the server's Zab member is not serving")

    def _accept(self) -> None:
        while self._waiting and self._ready and ADDRESS in self._listeners:
            dialler, timer = self._waiting.popitem()
            timer.cancel()
            near, far = _End(self.inner, dialler), _End(self.inner, self._listeners[ADDRESS]())
            near.other, far.other = far, near
            far.handler.connected(far)
            dialler.connected(near)


class _End:
    """One end of a connection. Writes of one batch of events are delivered together, after that batch."""

    peer = local = ADDRESS
    certificate = b""
    other: "_End"

    def __init__(self, env: Environment, handler: Handler) -> None:
        self.handler = handler
        self._env = env
        self._inbox: list[bytes] = []
        self._reading = True
        self._open = True

    def write(self, data: bytes) -> None:
        other = self.other
        if self._open and data:
            if not other._inbox:
                self._env.call_soon(other._deliver)
            other._inbox.append(bytes(data))

    def send_file(self, file: File, offset: int, length: int) -> None:
        raise NotImplementedError("ZooKeeper's client protocol sends no files")

    def _deliver(self) -> None:
        if self._inbox and self._reading and self._open:
            data = b"".join(self._inbox)
            self._inbox.clear()
            try:
                self.handler.received(data)
            except Exception:
                self.abort()
                raise

    def close(self) -> None:
        if self._open:
            self._open = False
            self._env.call_soon(self._closed)

    abort = close

    def _closed(self) -> None:
        self.other.close()
        self.handler.closed("closed")

    def pause_reading(self) -> None:
        self._reading = False

    def resume_reading(self) -> None:
        self._reading = True
        self._env.call_soon(self._deliver)

    def queued(self) -> int:
        return 0
