"""Routes each request to the right member, and retries it until a deadline.

The router keeps one connection to each member, and knows the leader.

An idempotent request (a read, or a write with a session and a sequence number) is resent until it gets a response. It
goes to the leader that a member names, or to the next member if one does not respond.
"""

import asyncio
import json
import os
import random
import ssl
from collections.abc import Sequence
from functools import partial
from typing import Any

from quorate.clients.kv.connection import GREETING, Channel, ConnectionLostError
from quorate.clients.kv.credentials import proof_from
from quorate.clients.kv.errors import CompactedError, DeadlineExceededError, RequestRejectedError
from quorate.common.address import is_host_port, is_loopback, split_host_port
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import UsageError
from quorate.runtime.net import resolver
from quorate.runtime.process import fork
from quorate.servers.kv.protocol import wire

CONNECT_TIMEOUT = 2 * SECOND
RECONNECT_TIMEOUT = 250 * MILLISECOND
"""The connect timeout for an address that has failed recently."""
_FAILURE_MEMORY = 10 * SECOND
_PAUSE = 5 * MILLISECOND
_PAUSE_MAX = 200 * MILLISECOND


def parse_addresses(addresses: str | Sequence[str]) -> list[tuple[str, int]]:
    """Parse "host:port" addresses, given as a sequence or separated by commas. Raises UsageError."""
    texts = addresses.split(",") if isinstance(addresses, str) else list(addresses)
    found = []
    for text in texts:
        address = text.strip()
        if not is_host_port(address):
            raise UsageError(f"{text!r} is not a valid member address, expected host:port")
        found.append(split_host_port(address))
    return found


def _reason(error: Exception) -> str:
    if isinstance(error, ConnectionLostError):
        return "the server closed the connection without a greeting; check that this is the store's client port"
    # Look the message up by its errno, because asyncio replaces the operating system's message with its own.
    number = getattr(error, "errno", None) or 0
    return os.strerror(number).lower() if number > 1 else str(error) or "no response"


class Router:
    """A client's connections and its view of the cluster. Deadlines are in loop time."""

    def __init__(
        self, addresses: list[tuple[str, int]], tls: ssl.SSLContext | None = None, key: str = "", name: str = ""
    ) -> None:
        """Create a router. ``key`` is the path of the coordinators' key or of the cluster key."""
        self._seeds = addresses
        self._tls = tls
        self._key = key
        self._greeting = GREETING + name.encode()
        self.members: dict[int, tuple[str, int]] = {}
        self._leader = 0
        """The member id of the last known leader, or 0."""
        self._channels: dict[tuple[str, int], Channel] = {}
        self._connecting: dict[tuple[str, int], asyncio.Task[Channel]] = {}
        self._failed: dict[tuple[str, int], float] = {}
        """The loop time of each address's last failure. An entry is removed when a connection succeeds."""
        self._turn = 0
        self._closed = False

    async def close(self) -> None:
        """Cancel all connection attempts, and close all connections."""
        self._closed = True
        for task in self._connecting.values():
            task.cancel()
        for channel in self._channels.values():
            channel.close()
        await asyncio.gather(*self._connecting.values(), return_exceptions=True)

    def forked(self) -> None:
        """Drop the parent's connections in a forked child, and keep the view of the cluster."""
        for channel in self._channels.values():
            channel.leave_to_parent()
        fork.leave_to_parent(self._connecting)
        self._channels, self._connecting = {}, {}

    # ---- Connections

    async def channel(self, address: tuple[str, int]) -> Channel:
        """Return a connection to this address that has completed HELLO.

        Raises ConnectionLostError or RequestRejectedError.
        """
        found = self._channels.get(address)
        if found is not None and found.open:
            return found
        task = self._connecting.get(address)
        if task is None:
            task = self._connecting[address] = asyncio.create_task(self._connect(address))
            task.add_done_callback(lambda done: self._connecting.pop(address, None))
        return await asyncio.shield(task)

    async def _connect(self, address: tuple[str, int]) -> Channel:
        if self._closed:
            raise RequestRejectedError("this client is closed")
        loop = asyncio.get_running_loop()
        failed = self._failed.get(address)
        again = failed is not None and loop.time() - failed < _FAILURE_MEMORY / SECOND
        seconds = RECONNECT_TIMEOUT / SECOND if again else CONNECT_TIMEOUT / SECOND
        host, port = address

        async def attempt(ip: str) -> tuple[asyncio.Transport, Channel]:
            name = host if self._tls else None
            return await loop.create_connection(
                lambda: Channel(lambda: self._lost(address)), ip, port, ssl=self._tls, server_hostname=name
            )

        channel: Channel | None = None
        try:
            async with asyncio.timeout(seconds):
                connected = await resolver.connect(host, attempt)
                channel = connected[1]
                status, body = await channel.request(wire.HELLO, self._greeting, loop.time() + seconds)
        except (OSError, TimeoutError, ConnectionLostError) as error:
            self._failed[address] = loop.time()
            if channel is not None:
                channel.close()
            raise ConnectionLostError(f"{address[0]}:{address[1]}: {_reason(error)}") from None
        if status != wire.DONE:
            channel.close()
            raise RequestRejectedError(body.decode("utf-8", "replace"))
        hello = json.loads(body)
        if "challenge" in hello:
            named = hello.get("key", "") if is_loopback(address[0]) else ""
            channel.proof = partial(proof_from, self._key, named, bytes.fromhex(hello["challenge"]))
        self._update_topology(hello)
        self._channels[address] = channel
        self._failed.pop(address, None)
        return channel

    def _lost(self, address: tuple[str, int]) -> None:
        """Handle a lost connection, or a member that has lost contact with the majority.

        The leader may have changed, so another member is tried first.
        """
        self._failed[address] = asyncio.get_running_loop().time()
        if self.members.get(self._leader) == address:
            self._leader = 0

    def _update_topology(self, hello: dict[str, Any]) -> None:
        members: dict[int, tuple[str, int]] = {}
        for member in hello["members"]:
            address = member.get("client")
            if isinstance(address, str):
                members[int(str(member["id"]))] = parse_addresses(address)[0]
        self.members = members
        self._leader = hello["leader"] or self._leader

    def _candidate(self) -> tuple[str, int]:
        """Return the next member to try, in round-robin order, preferring those that have not failed recently."""
        found = list(dict.fromkeys([*self.members.values(), *self._seeds]))
        self._turn += 1
        turn = self._turn % len(found)
        return min([*found[turn:], *found[:turn]], key=lambda address: self._failed.get(address, 0.0))

    async def _any(self) -> Channel:
        """Return an open connection to any member, or open one. Raises ConnectionLostError."""
        for channel in self._channels.values():
            if channel.open:
                return channel
        return await self.channel(self._candidate())

    async def ready(self, deadline: float, seconds: float) -> None:
        """Wait until a member has responded. Raises DeadlineExceededError, which names the time limit ``seconds``."""
        pause = _PAUSE / SECOND
        while not self._channels:
            try:
                await self._any()
            except ConnectionLostError as error:
                if asyncio.get_running_loop().time() >= deadline:
                    raise DeadlineExceededError("no member can be reached", seconds, False, str(error)) from None
                await asyncio.sleep(pause)
                pause = min(pause * 2, _PAUSE_MAX / SECOND)

    # ---- Requests

    def leading(self) -> Channel | None:
        """Return the open connection to the leader, or None."""
        address = self.members.get(self._leader)
        channel = None if address is None else self._channels.get(address)
        return channel if channel is not None and channel.open else None

    async def leader(self) -> Channel:
        """Return a connection to the leader, or to a member that may know it. Raises ConnectionLostError."""
        channel = self.leading()
        if channel is not None:
            return channel
        address = self.members.get(self._leader)
        if address is not None:
            try:
                return await self.channel(address)
            except ConnectionLostError:
                self._leader = 0
                raise
        return await self.channel(self._candidate())

    async def call(
        self,
        operation: str,
        op: int,
        body: bytes,
        deadline: float,
        seconds: float,
        *,
        write: bool,
        leader: bool = True,
        sent: bool = False,
    ) -> tuple[int, bytes]:
        """Send a request until it succeeds, and return the status (DONE) and the body.

        Args:
            operation: The name of the call, for error messages.
            op: The request's op code.
            body: The request's body.
            deadline: The deadline, in loop time.
            seconds: The time limit, for error messages.
            write: True if the request may take effect although it times out.
            leader: False if any member can serve the request.
            sent: True if the caller has already sent the request once.

        Raises:
            DeadlineExceededError: The deadline passed.
            RequestRejectedError: The member rejected the request.
            CompactedError: The requested revision has been compacted.
        """
        await self.ready(deadline, seconds)
        pause = _PAUSE / SECOND
        reason = ""
        while True:
            status, response = wire.UNAVAILABLE, b""
            try:
                channel = await (self.leader() if leader else self._any())
                waiting = channel.request(op, body, deadline)
                sent = True
                status, response = await waiting
                if status == wire.UNAVAILABLE:
                    # The member may be cut off from the majority, so the next attempt goes to another one.
                    leader = True
                    for address in [address for address, other in self._channels.items() if other is channel]:
                        self._lost(address)
            except ConnectionLostError as error:
                reason = str(error) or "the connection was lost"
            except TimeoutError:
                raise DeadlineExceededError(operation, seconds, write, "no response") from None
            if status == wire.DONE:
                return status, response
            if status == wire.REFUSED:
                raise RequestRejectedError(response.decode("utf-8", "replace"))
            if status == wire.COMPACTED:
                raise CompactedError(wire.U64.unpack(response)[0])
            if status == wire.NOT_LEADER:
                before, self._leader = self._leader, wire.U16.unpack(response)[0]
                reason = "there is no leader"
                if self._leader and self._leader != before:
                    if self._leader not in self.members:
                        await self._refresh()
                    continue
            elif status in (wire.UNKNOWN, wire.BUSY):
                reason = "the leader changed" if status == wire.UNKNOWN else "the member is overloaded"
            if asyncio.get_running_loop().time() + pause >= deadline:
                raise DeadlineExceededError(operation, seconds, write and sent, reason)
            await asyncio.sleep(pause * (0.5 + random.random() / 2))
            pause = min(pause * 2, _PAUSE_MAX / SECOND)

    async def _refresh(self) -> None:
        """Reload the members and the leader from a connected member."""
        for channel in self._channels.values():
            if channel.open:
                try:
                    status, body = await channel.request(
                        wire.HELLO, GREETING, asyncio.get_running_loop().time() + CONNECT_TIMEOUT / SECOND
                    )
                except ConnectionLostError, TimeoutError:
                    continue
                if status == wire.DONE:
                    self._update_topology(json.loads(body))
                return
