"""The faults that hit the sender of a request, and not the request itself."""

from collections.abc import Callable
from typing import Protocol

from quorate.common.environment import Connection
from quorate.faults.adapter import Adapter, Request
from quorate.faults.rules import Rule


class Sender(Protocol):
    """A client's connection. ``interceptor.Interceptor`` implements it."""

    adapter: Adapter
    pid: int


class Clients:
    """The clients of this process."""

    def __init__(self) -> None:
        self.connections: dict[Sender, None] = {}
        """The open connections."""

    def pid(self, connection: Connection) -> int:
        """Return the process at the other end of a connection, or 0. It is called once, at the first request."""
        return 0

    def can_hit(self, rule: Rule, sender: Sender, request: Request) -> bool:
        """Return whether a request counts as a match of a rule with the action ``kill_client`` or ``expire``."""
        return False

    def hit(self, rule: Rule, sender: Sender, request: Request, done: Callable[[], None]) -> None:
        """Kill the sender or expire its session. The connection's requests wait until ``done`` is called."""
        done()
