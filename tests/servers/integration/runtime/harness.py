"""A real event loop, a recording handler and TLS contexts for connection tests."""

import asyncio
import ssl
import time
from array import array
from collections.abc import Callable, Iterator

import pytest
import trustme
import uvloop
from tests.support.limits import TIMEOUT_S

from quorate.common.environment import Connection, Environment
from quorate.common.time_units import SECOND
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.process import syscalls

SEES_PAGE_CACHE = "RWF_NOWAIT" not in syscalls.missing()
"""False on conda-forge's Python, where all data counts as not in memory."""
SIZE = 24 << 20
"""More bytes than the socket buffers hold."""
CONTENT = array("I", range(SIZE // 4)).tobytes()


def contexts() -> tuple[ssl.SSLContext, ssl.SSLContext]:
    """Return a server context and a client context that trusts it."""
    authority = trustme.CA()
    accepting, connecting = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH), ssl.create_default_context()
    authority.issue_cert("127.0.0.1").configure_cert(accepting)
    authority.configure_trust(connecting)
    return accepting, connecting


class Harness:
    def __init__(self, loop: asyncio.AbstractEventLoop | None = None) -> None:
        self.loop = loop or uvloop.new_event_loop()
        self.real = AsyncioEnvironment(self.loop)
        self.env: Environment = self.real

    def until(self, condition: Callable[[], object]) -> None:
        deadline = time.monotonic() + TIMEOUT_S
        while not condition():
            assert time.monotonic() < deadline, "timed out waiting for the condition"
            self.loop.run_until_complete(asyncio.sleep(0.001))

    def pair(self, client: Recorder, server: Recorder, host: str = "127.0.0.1") -> None:
        """Connect ``client`` to ``server``."""
        listener = self.env.listen(host, 0, lambda: server)
        self.env.connect(host, listener.address[1], client, 5 * SECOND)
        self.until(lambda: client.events and server.events)
        listener.close()


class Recorder:
    """A handler that records its events."""

    def __init__(self) -> None:
        self.events: list[str] = []
        self.data = bytearray()
        self.reason = ""

    connection: Connection

    def connected(self, connection: Connection) -> None:
        self.connection = connection
        self.events.append("connected")

    def received(self, data: bytes) -> None:
        if not self.data:
            self.events.append("received")
        self.data += data

    def writing_paused(self) -> None:
        self.events.append("paused")

    def writing_resumed(self) -> None:
        self.events.append("resumed")

    def closed(self, reason: str) -> None:
        self.reason = reason
        self.events.append("closed")


@pytest.fixture
def harness() -> Iterator[Harness]:
    harness = Harness()
    yield harness
    harness.real.close()
    harness.loop.run_until_complete(asyncio.sleep(0))
    harness.loop.close()
