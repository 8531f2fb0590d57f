"""The base of environments that change only how connections are made."""

from collections.abc import Callable

from quorate.common.environment import Environment, Handler, Listener


class DelegatingEnvironment:
    """An ``Environment`` that passes every call to ``inner``. Subclasses override ``listen`` and ``connect``."""

    def __init__(self, inner: Environment) -> None:
        self.inner = inner
        self.random = inner.random
        self.now = inner.now
        self.wall_ms = inner.wall_ms
        self.secret = inner.secret
        self.call_soon = inner.call_soon
        self.next_period = inner.next_period
        self.call_at = inner.call_at

    def listen(
        self, host: str, port: int, accept: Callable[[], Handler], backlog: int = 0, *, members: bool = False
    ) -> Listener:
        return self.inner.listen(host, port, accept, backlog, members=members)

    def connect(self, host: str, port: int, handler: Handler, timeout: int) -> None:
        self.inner.connect(host, port, handler, timeout)
