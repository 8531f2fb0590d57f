"""The base of environments that change only how connections are made."""

from collections.abc import Callable

from quorate.common.environment import Environment, Handler, Listener, Timer


class DelegatingEnvironment:
    """An ``Environment`` that passes every call to ``inner``. Subclasses override ``listen`` and ``connect``."""

    def __init__(self, inner: Environment) -> None:
        self.inner = inner
        self.random = inner.random

    def now(self) -> int:
        return self.inner.now()

    def wall_ms(self) -> int:
        return self.inner.wall_ms()

    def secret(self, size: int) -> bytes:
        return self.inner.secret(size)

    def call_soon(self, callback: Callable[[], None]) -> None:
        self.inner.call_soon(callback)

    def next_period(self, period: int, phase: int = 0) -> int:
        return self.inner.next_period(period, phase)

    def call_at(self, when: int, callback: Callable[[], None]) -> Timer:
        return self.inner.call_at(when, callback)

    def listen(
        self, host: str, port: int, accept: Callable[[], Handler], backlog: int = 0, *, members: bool = False
    ) -> Listener:
        return self.inner.listen(host, port, accept, backlog, members=members)

    def connect(self, host: str, port: int, handler: Handler, timeout: int) -> None:
        self.inner.connect(host, port, handler, timeout)
