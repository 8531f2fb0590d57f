"""A stream delivers its input in order, also if the event loop goes on reading during a pause."""

import asyncio
import socket

from quorate.common.environment import Connection
from quorate.runtime.net.stream import Stream


class Relay:
    """Pauses at once, as a proxy does until it has reached its server."""

    def __init__(self) -> None:
        self.input = b""
        self.has_ended = asyncio.Event()

    def connected(self, connection: Connection) -> None:
        connection.pause_reading()

    def received(self, data: bytes) -> None:
        self.input += data

    def relay_eof(self) -> bool:
        self.input += b"."
        self.has_ended.set()
        return False

    def writing_paused(self) -> None: ...
    def writing_resumed(self) -> None: ...
    def closed(self, reason: str) -> None: ...


def test_nothing_overtakes_the_bytes_that_arrived_during_a_pause() -> None:
    async def relayed() -> bytes:
        relay, (ours, theirs) = Relay(), socket.socketpair()
        _, stream = await asyncio.get_running_loop().create_connection(lambda: Stream(lambda: relay), sock=ours)
        # uvloop ignores a pause inside connection_made, so data may arrive during it.
        stream.data_received(b"first ")
        stream.resume_reading()
        stream.data_received(b"second")
        theirs.close()
        stream.eof_received()
        await relay.has_ended.wait()
        await asyncio.sleep(0)
        return relay.input

    assert asyncio.run(relayed()) == b"first second."
