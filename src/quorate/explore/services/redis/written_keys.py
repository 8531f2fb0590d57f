"""Asks a Redis server for the names of the keys that are written, as its manual's "Client-side caching" describes.

In broadcasting mode, the server reports each key that a command, a script or an expiry changes. Unlike a replica or a
subscriber of keyspace events, such a client changes no reply that the application gets.
"""

import asyncio
from collections import deque
from collections.abc import Sequence
from typing import Final

from quorate.common.address import split_host_port
from quorate.explore.services.store import StoreError
from quorate.servers.sentinel.protocol import resp

_TIMEOUT: Final = 30.0


class WrittenKeys:
    """One connection that receives invalidations. ``login`` has the AUTH command, if the server needs it."""

    def __init__(self, address: str, login: Sequence[tuple[str, ...]]) -> None:
        self._address = address
        self._login = login
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None
        self._parser = resp.ReplyParser()
        self._replies: deque[resp.Value] = deque()
        self._names: set[bytes] | None = None

    async def take(self) -> set[bytes] | None:
        """Return the keys that were written in any database since the previous call, or None if they are unknown."""
        try:
            async with asyncio.timeout(_TIMEOUT):
                if self._streams is None:
                    await self._subscribe()
                # The server sends invalidations after the replies of the same round of its event loop.
                await self._call("PING")
                await self._call("PING")
        except OSError, resp.ProtocolError:  # The server disconnects a subscriber that is far behind.
            self.close()
            return None
        except asyncio.CancelledError:
            self.close()
            raise
        names, self._names = self._names, set()
        return names

    def close(self) -> None:
        if self._streams:
            self._streams[1].transport.abort()
        self._streams, self._names = None, None

    async def _subscribe(self) -> None:
        self._streams = await asyncio.open_connection(*split_host_port(self._address))
        self._parser, self._replies = resp.ReplyParser(), deque()
        for command in self._login:
            await self._call(*command)
        await self._call("CLIENT", "TRACKING", "ON", "BCAST", "REDIRECT", str(await self._call("CLIENT", "ID")))
        await self._call("SUBSCRIBE", "__redis__:invalidate")

    async def _call(self, *command: str) -> resp.Value:
        assert self._streams is not None
        reader, writer = self._streams
        writer.write(resp.command(*command))
        while True:
            while not self._replies:
                if not (data := await reader.read(1 << 16)):
                    raise ConnectionResetError
                self._replies += self._parser.feed(data)
            match reply := self._replies.popleft():
                case [b"message", _, list(names)]:
                    if self._names is not None:
                        self._names.update(name for name in names if isinstance(name, bytes))
                case [b"message", *_]:  # A database was flushed.
                    self._names = None
                case resp.ReplyError():
                    raise StoreError(f"cannot track the keys in Redis: {command[0]} failed: {reply}")
                case _:
                    return reply
