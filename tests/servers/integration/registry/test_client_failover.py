"""The order in which the registry's client tries the members."""

import asyncio

from tests.support.limits import TIMEOUT_S

from quorate.clients.registry.http import Transport


def test_concurrent_requests_that_fail_together_move_on_by_one_member() -> None:
    asked: list[str] = []

    async def run() -> None:
        both_arrived = asyncio.Barrier(2)

        async def member(name: str, status: int) -> asyncio.Server:
            async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
                await reader.readuntil(b"\r\n\r\n")
                asked.append(name)
                if len(asked) <= both_arrived.parties:
                    await both_arrived.wait()
                writer.write(b"HTTP/1.1 %d X\r\nContent-Length: 0\r\n\r\n" % status)
                writer.close()

            return await asyncio.start_server(serve, "127.0.0.1", 0)

        async with await member("cut off", 503) as first, await member("serving", 200) as second:
            transport = Transport([server.sockets[0].getsockname() for server in (first, second)], None, "")
            await asyncio.gather(*(transport.request("GET", "/v1/x", seconds=TIMEOUT_S) for _ in range(2)))

    asyncio.run(run())
    assert asked == ["cut off", "cut off", "serving", "serving"]
