"""The interface through which protocol and server code gets time, timers, randomness and connections.

``runtime`` implements it with asyncio and TCP, and ``lab.simulation`` with a virtual clock and network. Everything is
single-threaded: no callback starts while another one runs, and no method blocks.

Times are integers. Timeouts are in nanoseconds, and so is ``now()``, on a monotonic clock with an arbitrary origin.
``wall_ms()`` is in milliseconds since the Unix epoch; use it only for timestamps that users see, never for timeouts.
"""

from collections.abc import Callable
from random import Random
from typing import Protocol

from quorate.common.disk import File


def next_multiple(now: int, period: int) -> int:
    """Return the first multiple of ``period`` after ``now``."""
    return (now // period + 1) * period


class Timer(Protocol):
    """A scheduled call."""

    def cancel(self) -> None:
        """Prevent the call, even if it is already due. This has no effect once the call has begun."""


class Connection(Protocol):
    """One established byte stream."""

    @property
    def peer(self) -> tuple[str, int]:
        """The remote IP address and port."""

    @property
    def local(self) -> tuple[str, int]:
        """The local IP address and port."""

    @property
    def certificate(self) -> bytes:
        """The DER certificate with which the peer authenticated itself, or empty if it presented none."""

    def write(self, data: bytes) -> None:
        """Queue ``data``. This never blocks or fails; a dead connection reports ``closed`` to its handler."""

    def send_file(self, file: File, offset: int, length: int) -> None:
        """Queue a range of a file, in order with ``write``. It counts as queued until the network has taken it.

        If the file turns out to be too short, the connection is closed, because the peer may already expect the data.
        """

    def close(self) -> None:
        """Send the queued data, then close and report ``closed``. A peer that reads nothing for 30 s is dropped."""

    def abort(self) -> None:
        """Close immediately and discard queued data. ``closed`` is still reported."""

    def pause_reading(self) -> None: ...

    def resume_reading(self) -> None: ...

    def queued(self) -> int:
        """Return the number of bytes written but not yet taken by the network."""


class Handler(Protocol):
    """The receiver of one connection's events: ``connected`` once, then any other events, then ``closed`` once.

    If the connection cannot be established, only ``closed`` is called.
    """

    def connected(self, connection: Connection) -> None: ...

    def received(self, data: bytes) -> None:
        """Handle received bytes, which need not be aligned with frame boundaries."""

    def writing_paused(self) -> None:
        """Handle backpressure: the write queue has passed its high-water mark.

        This is the only event that is delivered re-entrantly, inside the ``write`` or ``send_file`` that passed the
        mark.
        """

    def writing_resumed(self) -> None: ...

    def closed(self, reason: str) -> None:
        """Handle the end of the connection. ``reason`` is a short phrase for the log."""


class BaseHandler:
    """A base class for a :class:`Handler` that ignores write backpressure, because it bounds its output itself."""

    def writing_paused(self) -> None:
        """Do nothing."""

    def writing_resumed(self) -> None:
        """Do nothing."""


class Listener(Protocol):
    """A listening port."""

    @property
    def address(self) -> tuple[str, int]: ...

    def close(self) -> None: ...


class Environment(Protocol):
    """The clock, timers, randomness and network of one process."""

    random: Random
    """A predictable generator, for jitter, choices and public IDs. Nonces, salts and tokens come from ``secret``."""

    def now(self) -> int: ...

    def wall_ms(self) -> int: ...

    def secret(self, size: int) -> bytes:
        """Return cryptographically secure random bytes, independent of ``random``."""

    def call_soon(self, callback: Callable[[], None]) -> None:
        """Call ``callback`` after the events that are already pending.

        Drivers use this to collect a protocol core's output once per batch of events.
        """

    def next_period(self, period: int, phase: int = 0) -> int:
        """Return the time for the next run of a periodic task, which is at most ``period`` from now.

        Tasks with the same ``phase`` may be given the same times, so that an idle process wakes up less often.
        """

    def call_at(self, when: int, callback: Callable[[], None]) -> Timer:
        """Call ``callback`` when ``now()`` has reached ``when``."""

    def listen(
        self, host: str, port: int, accept: Callable[[], Handler], backlog: int = 0, *, members: bool = False
    ) -> Listener:
        """Accept connections, and serve each with a new handler from ``accept``.

        Args:
            host: The address to bind.
            port: The port to bind.
            accept: Creates the handler of one connection.
            backlog: The length of the accept queue; 0 selects the implementation's default.
            members: True if other members connect to this port. Clients are rejected earlier than members when the
                process runs out of file descriptors.

        Raises:
            UsageError: The address is unavailable.
        """

    def connect(self, host: str, port: int, handler: Handler, timeout: int) -> None:
        """Open a connection. The handler gets ``connected`` or ``closed``."""
