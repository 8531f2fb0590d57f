"""Host name lookups that cannot delay one another, and that survive a DNS outage.

``getaddrinfo`` blocks for up to a minute and cannot be cancelled. Event loops run it in a small shared thread pool, so
a few hanging lookups block all others, and the exit of the process. Here each name has at most one lookup at a time, in
its own daemon thread. A name's last known addresses are used while its lookup is slow or failing.

The state is process-wide, and the coroutines work on any event loop.
"""

import asyncio
import os
import socket
import threading
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from typing import Final, NamedTuple

from quorate.common.address import is_address
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.runtime.net import container

GRACE: Final = 50 * MILLISECOND
"""The time that a connection waits for a lookup, from the lookup's start, if the name has last known addresses."""
THREADS_MAX: Final = 1024
"""The maximum number of concurrent lookups. Further ones fail with a temporary error."""
NAMES_MAX: Final = 10_000
"""The maximum number of cached names. The oldest is evicted first."""
_NO_SUCH_NAME: Final = (socket.EAI_NONAME, socket.EAI_NODATA)


class Resolved(NamedTuple):
    """The result of a lookup: IP addresses in the system's order of preference, or an error."""

    addresses: list[str]
    error: OSError | None = None

    @property
    def temporary(self) -> bool:
        """True if the lookup failed without showing whether the name exists."""
        return self.error is not None and self.error.errno not in _NO_SUCH_NAME


class _Lookup(NamedTuple):
    began: float
    result: Future[Resolved]


class _Names:
    """The running lookups and the last known addresses. Thread-safe."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self._lock = threading.Lock()
        self._running: dict[str, _Lookup] = {}
        self.known: dict[str, list[str]] = {}
        self.timed_out: dict[str, float] = {}
        """For each IP address, the time at which an attempt to connect to it was last cancelled."""

    def look_up(self, host: str) -> _Lookup:
        """Start a lookup of ``host``, or join the one in progress."""
        with self._lock:
            lookup = self._running.get(host)
            if lookup is not None:
                return lookup
            lookup = self._running[host] = _Lookup(time.monotonic(), Future())
            lookup.result.set_running_or_notify_cancel()  # one caller's timeout must not cancel it for the others
            full = len(self._running) > THREADS_MAX
        try:
            if full:
                raise RuntimeError(f"{THREADS_MAX} other names are being looked up")
            threading.Thread(
                target=lambda: self._finish(host, _getaddrinfo(host)), name="resolver", daemon=True
            ).start()
        except RuntimeError as error:
            self._finish(host, Resolved([], socket.gaierror(socket.EAI_AGAIN, str(error))))
        return lookup

    def _finish(self, host: str, resolved: Resolved) -> None:
        with self._lock:
            lookup = self._running.pop(host)
            if not resolved.temporary:
                self.known.pop(host, None)
            if resolved.addresses:
                self.known[host] = resolved.addresses
            if len(self.known) > NAMES_MAX:
                del self.known[next(iter(self.known))]
        lookup.result.set_result(resolved)


_names: Final = _Names()
os.register_at_fork(after_in_child=_names.reset)


def _getaddrinfo(host: str) -> Resolved:
    if container.is_confined() and not is_address(host):
        # Fail without a lookup, because the lookup itself would send the name to an outside name server.
        return Resolved([], socket.gaierror(socket.EAI_NONAME, str(container.OutsideError(host))))
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except OSError as error:
        return Resolved([], error)
    except ValueError:
        return Resolved([], socket.gaierror(socket.EAI_NONAME, "not a valid host name"))
    return Resolved(list(dict.fromkeys(str(address[0]) for *_, address in found)))


async def resolve(host: str) -> Resolved:
    """Resolve ``host`` without a timeout and without falling back to cached addresses."""
    return await asyncio.wrap_future(_names.look_up(container.address_of(host)).result)


async def connect[Connected](
    host: str, attempt: Callable[[str], Awaitable[Connected]], *, shuffle: bool = True
) -> Connected:
    """Call ``attempt`` with each IP address of ``host`` until one call succeeds, and return its result.

    If an attempt is cancelled, for example by the caller's timeout, later calls try that address last. Otherwise one
    server that is down could make every call time out.

    With ``shuffle``, the addresses of the preferred IP version are tried in random order. So a caller that retries
    reaches all servers of a name, as Kafka's and ZooKeeper's clients do, even if one server accepts connections but
    serves no requests.

    Raises:
        OSError: The name has no address, or every attempt failed (the error of the last one).
    """
    host = container.address_of(host)
    if is_address(host):
        return await attempt(host)
    timed_out = _names.timed_out

    async def watched(address: str) -> Connected:
        try:
            return await attempt(address)
        except asyncio.CancelledError:
            if len(timed_out) >= NAMES_MAX:
                timed_out.clear()
            timed_out[address] = time.monotonic()
            raise

    addresses = await _addresses(host)
    if shuffle and len(addresses) > 1:
        prefers_ipv6 = ":" in addresses[0]
        addresses = sorted(addresses, key=lambda address: ((":" in address) != prefers_ipv6, os.urandom(4)))
    *others, last = sorted(addresses, key=lambda address: timed_out.get(address, 0.0))
    for address in others:
        try:
            return await watched(address)
        except OSError:
            continue
    return await watched(last)


async def _addresses(host: str) -> list[str]:
    """Return the addresses of ``host``, or its last known ones if the lookup is slow or fails. Raises OSError."""
    known = _names.known.get(host)
    lookup = _names.look_up(host)
    grace = None if known is None else lookup.began + GRACE / SECOND - time.monotonic()
    try:
        resolved = await asyncio.wait_for(asyncio.wrap_future(lookup.result), grace)
    except TimeoutError:
        assert known is not None
        return known
    if resolved.error is None:
        return resolved.addresses
    if resolved.temporary and known is not None:
        return known
    raise type(resolved.error)(*resolved.error.args)
