"""The HTTP server over a real socket."""

import asyncio

import pytest
from tests.support.limits import TIMEOUT_S

from quorate.common.net.http.message import Pending, Request
from quorate.common.net.http.server import HttpServer
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment

pytestmark = pytest.mark.slow


def test_disconnect_cancels_pending_response_at_once() -> None:
    async def main() -> None:
        env = AsyncioEnvironment(asyncio.get_running_loop())
        received, gone = asyncio.Event(), asyncio.Event()

        def router(request: Request) -> Pending:
            received.set()
            return Pending(cancelled=gone.set)

        listener = env.listen("127.0.0.1", 0, HttpServer(env, router).accept)
        _, writer = await asyncio.open_connection(*listener.address)
        writer.write(b"GET / HTTP/1.1\r\nHost: h\r\n\r\n")
        await received.wait()
        writer.close()
        await gone.wait()
        listener.close()

    asyncio.run(asyncio.wait_for(main(), TIMEOUT_S))
