"""Uses sockets as libraries do. It exits with 7 if they behave as in a private network that has a Redis."""

import asyncio
import errno
import os
import socket
import sys
from functools import partial

import dns.resolver
import pytest


def a_free_port_stays_open() -> None:
    with socket.create_server(("127.0.0.1", 0)) as finder:
        port = finder.getsockname()[1]
    with socket.create_server(("", port)) as server:
        for _ in range(300):
            with socket.socket() as refused:
                assert refused.connect_ex(("127.0.0.1", 1)) == errno.ECONNREFUSED
        with socket.create_connection(("localhost", port)), server.accept()[0] as accepted:
            assert accepted.getsockname() == ("127.0.0.1", port)


def ports_are_exclusive_unless_shared() -> None:
    shared = partial(socket.create_server, ("", 8080), reuse_port=True)
    with shared(), shared(), pytest.raises(OSError, match="in use"):
        socket.create_server(("", 8080))


def resolvers_agree() -> None:
    address = socket.gethostbyname("cache.example.com")
    assert [answer.address for answer in dns.resolver.resolve("cache.example.com")] == [address]
    with socket.create_connection(("cache.example.com", 6379)) as client:
        assert client.getpeername() == (address, 6379)


async def an_event_loop_connects() -> None:
    reader, writer = await asyncio.open_connection("db", 6379)
    writer.write(b"*1\r\n$4\r\nPING\r\n")
    assert await reader.readline() == b"+PONG\r\n"


def a_stale_socket_can_be_replaced() -> None:
    os.unlink("stale.sock")
    with socket.create_server("stale.sock", family=socket.AF_UNIX), socket.socket(socket.AF_UNIX) as client:
        client.connect("stale.sock")


if __name__ == "__main__":
    a_free_port_stays_open()
    ports_are_exclusive_unless_shared()
    resolvers_agree()
    asyncio.run(an_event_loop_connects())
    a_stale_socket_can_be_replaced()
    sys.exit(7)
