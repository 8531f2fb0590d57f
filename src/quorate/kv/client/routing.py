"""Finds the right member for each request, and retries until a deadline.

The router keeps one connection to each member, and knows the shards and their leaders.

A request that cannot have an effect twice (a read, or a write that its session names) is sent again until it is
answered: to the leader that a member names, or to the next member if one does not answer.
"""

import asyncio
import json
import os
import random
import ssl
from bisect import bisect_right
from collections.abc import Sequence
from functools import partial

from quorate.common.address import is_host_port, is_loopback, split_host_port
from quorate.errors import UsageError
from quorate.kv.client.connection import GREETING, Channel, ConnectionLostError
from quorate.kv.client.credentials import proof_from
from quorate.kv.client.errors import CompactedError, DeadlineExceededError, RequestRejectedError
from quorate.kv.protocol import wire
from quorate.runtime.net import resolver
from quorate.runtime.process import fork

CONNECT_SECONDS = 2.0
CONNECT_AGAIN_SECONDS = 0.25
"""To an address that did not answer just now."""
_JUST_NOW_SECONDS = 10.0
_PAUSE = 0.005
_PAUSE_MAX = 0.2


class Shard:
    """``leader``: the member that leads as far as we know, 0 if we don't."""

    __slots__ = ("group", "leader", "start")

    def __init__(self, start: bytes, group: int, leader: int) -> None:
        self.start = start
        self.group = group
        self.leader = leader


def parse_addresses(addresses: str | Sequence[str]) -> list[tuple[str, int]]:
    """``host:port``, several with commas between or as a sequence. Raises UsageError."""
    texts = addresses.split(",") if isinstance(addresses, str) else list(addresses)
    found = []
    for text in texts:
        address = text.strip()
        if not is_host_port(address):
            raise UsageError(f"{text!r} is no address of a member, expected host:port")
        found.append(split_host_port(address))
    return found


def _reason(error: Exception) -> str:
    if isinstance(error, ConnectionLostError):
        return "it closed the connection without a greeting, expected the port for the store's clients"
    # asyncio puts words of its own in the place of the system's
    number = getattr(error, "errno", None) or 0
    return os.strerror(number).lower() if number > 1 else str(error) or "no answer"


class Router:
    def __init__(self, addresses: list[tuple[str, int]], tls: ssl.SSLContext | None = None, key: str = "") -> None:
        """``key``: the file of the key for coordinators, or of the cluster's."""
        self._seeds = addresses
        self._tls = tls
        self._key = key
        self.members: dict[int, tuple[str, int]] = {}
        self.shards: list[Shard] = []
        self._starts: list[bytes] = []
        self._groups: dict[int, Shard] = {}
        self._channels: dict[tuple[str, int], Channel] = {}
        self._connecting: dict[tuple[str, int], asyncio.Task[Channel]] = {}
        self._failed: dict[tuple[str, int], float] = {}
        """When a connection to an address was lost or not to be had, in the loop's time; until there is one again."""
        self._turn = 0
        self._closed = False

    async def close(self) -> None:
        self._closed = True
        for task in self._connecting.values():
            task.cancel()
        for channel in self._channels.values():
            channel.close()
        await asyncio.gather(*self._connecting.values(), return_exceptions=True)

    def forked(self) -> None:
        """For the child of a fork: forget the parent's connections, and keep what is known of the cluster."""
        for channel in self._channels.values():
            channel.leave_to_parent()
        fork.leave_to_parent(self._connecting)
        self._channels, self._connecting = {}, {}

    # ---- connections

    async def channel(self, address: tuple[str, int]) -> Channel:
        """A connection to this address that has been greeted. Raises ConnectionLost, Refused."""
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
        again = failed is not None and loop.time() - failed < _JUST_NOW_SECONDS
        seconds = CONNECT_AGAIN_SECONDS if again else CONNECT_SECONDS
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
                status, body = await channel.request(wire.HELLO, GREETING, loop.time() + seconds)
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
        """A connection broke. The leader may have changed, so the next request goes to another member first."""
        self._failed[address] = asyncio.get_running_loop().time()
        for shard in self.shards:
            if self.members.get(shard.leader) == address:
                shard.leader = 0

    def _update_topology(self, hello: dict[str, list[dict[str, object]]]) -> None:
        members: dict[int, tuple[str, int]] = {}
        for member in hello["members"]:
            address = member.get("client")
            if isinstance(address, str):
                members[int(str(member["id"]))] = parse_addresses(address)[0]
        self.members = members
        known = {shard.group: shard.leader for shard in self.shards}
        self.shards = [
            Shard(
                bytes.fromhex(str(shard["start"])),
                int(str(shard["group"])),
                int(str(shard["leader"])) or known.get(int(str(shard["group"])), 0),
            )
            for shard in hello["shards"]
        ]
        self._starts = [shard.start for shard in self.shards]
        self._groups = {shard.group: shard for shard in self.shards}

    def _candidate(self) -> tuple[str, int]:
        """The next member to ask: each in its turn, but first those that have not just failed."""
        found = list(dict.fromkeys([*self.members.values(), *self._seeds]))
        self._turn += 1
        turn = self._turn % len(found)
        return min([*found[turn:], *found[:turn]], key=lambda address: self._failed.get(address, 0.0))

    async def _any(self) -> Channel:
        """A connection to any member: the one we have, or the next that can be had. Raises ConnectionLost."""
        for channel in self._channels.values():
            if channel.open:
                return channel
        return await self.channel(self._candidate())

    # ---- shards

    async def ready(self, deadline: float) -> None:
        """The shards are known."""
        pause = _PAUSE
        seconds = max(0.0, deadline - asyncio.get_running_loop().time())
        while not self.shards:
            try:
                await self._any()
            except ConnectionLostError as error:
                if asyncio.get_running_loop().time() >= deadline:
                    raise DeadlineExceededError(
                        "no member can be reached", round(seconds, 1), False, str(error)
                    ) from None
                await asyncio.sleep(pause)
                pause = min(pause * 2, _PAUSE_MAX)

    def shard_of(self, key: bytes) -> Shard:
        """``ready`` came before."""
        shards = self.shards
        return shards[0] if len(shards) == 1 else shards[bisect_right(self._starts, key) - 1]

    def shard_end(self, shard: Shard) -> bytes:
        at = self.shards.index(shard) + 1
        return self.shards[at].start if at < len(self.shards) else b""

    def current(self, group: int) -> Shard:
        return self._groups[group]

    # ---- requests

    def leading(self, shard: Shard) -> Channel | None:
        """The open connection to the shard's leader, if there is one."""
        address = self.members.get(shard.leader)
        channel = None if address is None else self._channels.get(address)
        return channel if channel is not None and channel.open else None

    async def leader(self, shard: Shard) -> Channel:
        """A connection to the shard's leader, or to a member that may know the leader. Raises ConnectionLost."""
        channel = self.leading(shard)
        if channel is not None:
            return channel
        address = self.members.get(shard.leader)
        if address is not None:
            try:
                return await self.channel(address)
            except ConnectionLostError:
                shard.leader = 0
                raise
        return await self.channel(self._candidate())

    async def call(
        self,
        operation: str,
        group: int,
        op: int,
        body: bytes,
        deadline: float,
        seconds: float,
        *,
        write: bool,
        leader: bool = True,
        sent: bool = False,
    ) -> tuple[int, bytes]:
        """Ask until it is answered with DONE (or a status that the caller knows). ``write``: if the time is up it may be done all the same,
        once it was sent; ``sent``: it was before.

        Raises DeadlineExceeded, Refused, Compacted.
        """
        pause = _PAUSE
        reason = ""
        while True:
            shard = self.current(group)
            status, response = wire.UNAVAILABLE, b""
            try:
                channel = await (self.leader(shard) if leader else self._any())
                waiting = channel.request(op, body, deadline)
                sent = True
                status, response = await waiting
            except ConnectionLostError as error:
                reason = str(error) or "the connection was lost"
            except TimeoutError:
                raise DeadlineExceededError(operation, seconds, write, "no answer") from None
            if status == wire.DONE:
                return status, response
            if status == wire.REFUSED:
                raise RequestRejectedError(response.decode("utf-8", "replace"))
            if status == wire.COMPACTED:
                raise CompactedError(wire.U64.unpack(response)[0])
            if status == wire.NOT_LEADER:
                before, shard.leader = shard.leader, wire.U16.unpack(response)[0]
                reason = "nobody leads"
                if shard.leader and shard.leader != before:
                    if shard.leader not in self.members:
                        await self._refresh()
                    continue
            elif status in (wire.UNKNOWN, wire.BUSY):
                reason = "the leader changed" if status == wire.UNKNOWN else "too much is under way"
            if asyncio.get_running_loop().time() + pause >= deadline:
                raise DeadlineExceededError(operation, seconds, write and sent, reason)
            await asyncio.sleep(pause * (0.5 + random.random() / 2))
            pause = min(pause * 2, _PAUSE_MAX)

    async def _refresh(self) -> None:
        """Learn the members anew."""
        for channel in self._channels.values():
            if channel.open:
                try:
                    status, body = await channel.request(
                        wire.HELLO, GREETING, asyncio.get_running_loop().time() + CONNECT_SECONDS
                    )
                except (ConnectionLostError, TimeoutError):
                    continue
                if status == wire.DONE:
                    self._update_topology(json.loads(body))
                return
