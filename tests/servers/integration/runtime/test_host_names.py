"""Connections to a host name that has several addresses."""

import asyncio
import os
import socket
from random import Random

import pytest

from quorate.runtime.net import resolver

pytestmark = pytest.mark.slow

ADDRESSES = ["192.0.2.1", "192.0.2.2", "192.0.2.3"]


def test_addresses_that_do_not_respond_do_not_hide_one_that_does(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: [(0, 0, 0, "", (one, 0)) for one in ADDRESSES])

    async def first_attempt() -> str:
        tried: asyncio.Future[str] = asyncio.Future()

        async def hang(address: str) -> None:
            tried.set_result(address)
            await asyncio.Future()

        connecting = asyncio.create_task(resolver.connect("servers.test", hang))
        await tried
        connecting.cancel()
        await asyncio.wait([connecting])
        return tried.result()

    assert sorted(asyncio.run(first_attempt()) for _ in ADDRESSES) == ADDRESSES


@pytest.mark.parametrize(("shuffle", "expected"), [(True, {"192.0.2.11", "192.0.2.12"}), (False, {"192.0.2.11"})])
def test_retries_reach_all_servers_of_a_name(
    monkeypatch: pytest.MonkeyPatch, shuffle: bool, expected: set[str]
) -> None:
    addresses = ["192.0.2.11", "2001:db8::1", "192.0.2.12"]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: [(0, 0, 0, "", (one, 0)) for one in addresses])
    monkeypatch.setattr(os, "urandom", Random(1).randbytes)

    async def accept(address: str) -> str:
        return address

    async def reached() -> set[str]:
        return {await resolver.connect("ensemble.test", accept, shuffle=shuffle) for _ in range(64)}

    assert asyncio.run(reached()) == expected
