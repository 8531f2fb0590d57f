"""The faults that members apply to themselves (``runtime.net.faults``), and the code that sends them to the members.

A member always gets its whole state, never an incremental update, so a member that was paused or restarted misses
nothing. The supervisor writes the state to a file, and sends the file's path over a socket, the member's *channel*. The
member confirms by sending back the checksum of the state.
"""

import json
import os
import selectors
import socket
import zlib
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from quorate.cluster.child import Child
from quorate.faults import request_log

if TYPE_CHECKING:
    from quorate.faults.rule_book import RuleBook


class _Channel:
    """The connection to one process of a member."""

    def __init__(self, sock: socket.socket, state: bytes) -> None:
        self.sock = sock
        self.sent = state
        self.confirmed: int | None = None
        """The checksum of the state that the process has applied."""

    def send(self, state: bytes, path: str) -> None:
        # Errors can be ignored. If the file cannot be written, the request times out. If the channel is full, the
        # member reads the new file when it handles an earlier message.
        with suppress(OSError):
            with open(f"{path}.new", "wb") as file:
                file.write(state)
            os.replace(f"{path}.new", path)
            self.sent = state
            self.sock.send(os.fsencode(path))

    def receive(self) -> None:
        with suppress(OSError):
            self.confirmed = int.from_bytes(self.sock.recv(4))


class FaultState:
    """The faults that are in effect. A change of an attribute reaches the members with the next ``broadcast``."""

    def __init__(self, children: Sequence[Child], selector: selectors.BaseSelector, folder: str) -> None:
        self.unreachable: dict[Child, set[Child]] = {child: set() for child in children}
        """The members from which each member is cut off."""
        self.cut_from_clients: set[Child] = set()
        self.delays_ms: dict[Child, int] = {}
        self.advanced_ms: dict[str, int] = {}
        """The clock offset, by service."""
        self.cache_resets = 0
        self.rules: RuleBook | None = None
        self._elapsed_ms: dict[str, int] = {}
        """The clock offset that all members have confirmed, by service."""
        self._channels: dict[Child, _Channel] = {}
        self._selector = selector
        self._folder = folder

    def cut(self, one: Child, other: Child) -> None:
        if one is not other:
            self.unreachable[one].add(other)
            self.unreachable[other].add(one)

    def heal(self) -> None:
        for others in self.unreachable.values():
            others.clear()
        self.cut_from_clients.clear()
        self.delays_ms.clear()
        if self.rules is not None:
            self.rules.end_all()

    def advance(self, service: str, ms: int) -> Callable[[], bool]:
        """Advance a service's clock, and return a function to poll until that is done.

        All members apply the offset before any of them expires anything, because a member may query the others for the
        age of an entry.
        """
        self.advanced_ms[service] = self.advanced_ms.get(service, 0) + ms
        is_applied = self.broadcast(await_paused=True)
        has_expired: Callable[[], bool] | None = None

        def is_done() -> bool:
            nonlocal has_expired
            if has_expired is None and is_applied():
                self._elapsed_ms[service] = self.advanced_ms[service]
                has_expired = self.broadcast(await_paused=True)
            return has_expired is not None and has_expired()

        return is_done

    def broadcast(self, *, await_paused: bool = False) -> Callable[[], bool]:
        """Send each member its state. Return a function that tells whether all running members have confirmed it."""
        states = {child: self._encode(child) for child in self._channels}
        for child, channel in self._channels.items():
            if channel.sent != states[child]:
                channel.send(states[child], os.path.join(self._folder, f"faults-{child.name.replace('/', '-')}"))

        def has_confirmed(child: Child) -> bool:
            if child.process is None or (child.paused and not await_paused):
                return True
            # Another client may have changed the state meanwhile.
            return self._channels[child].confirmed in (zlib.crc32(states[child]), zlib.crc32(self._encode(child)))

        return lambda: all(map(has_confirmed, states))

    def open_channel(self, child: Child) -> tuple[socket.socket, bytes]:
        """Open a channel for a child that is about to start. Return the child's socket and its initial fault state."""
        self._close_channel(child)
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM)
        ours.setblocking(False)
        channel = self._channels[child] = _Channel(ours, self._encode(child))
        self._selector.register(ours, selectors.EVENT_READ, lambda _: channel.receive())
        return theirs, channel.sent

    def close(self) -> None:
        for child in list(self._channels):
            self._close_channel(child)

    def _close_channel(self, child: Child) -> None:
        if channel := self._channels.pop(child, None):
            self._selector.unregister(channel.sock)
            channel.sock.close()

    def _encode(self, child: Child) -> bytes:
        destinations: list[int | str] = []
        for other in self.unreachable[child]:
            # Containers may have the same ports, so their addresses tell them apart.
            network = other.member.network
            destinations += [network.address, *network.published] if network else other.member.ports.values()
        service = child.member.service
        # The proxy for upstream sentinels also forwards to the Redis servers that they announce, so it needs the rules
        # for Redis.
        ruled = "redis" if service == "sentinel" and child.member.upstream else service
        state = {
            "ports": sorted(destinations, key=str),
            "clients": child in self.cut_from_clients,
            "delay_ms": self.delays_ms.get(child, 0),
            "is_proxy": bool(child.member.proxy or child.member.upstream),
            "advanced_ms": self.advanced_ms.get(service, 0),
            "elapsed_ms": self._elapsed_ms.get(service, 0),
            "cache_resets": self.cache_resets,
            "rules": [] if self.rules is None else self.rules.active(ruled),
            "log": request_log.path_of(self._folder, child.name),
        }
        return json.dumps(state).encode()
