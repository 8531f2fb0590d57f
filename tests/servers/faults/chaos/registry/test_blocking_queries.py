"""A CPU-starved member with 10,000 blocking queries responds to all of them."""

import asyncio
import contextlib
import json
import resource
import signal
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.support.processes import ServerProcess
from tests.support.registry_nodes import RegistryNodes

CLIENTS = 10_000
AT_ONCE = 200
TIMEOUT = 600
SHARE = 0.1
"""The member's share of one CPU."""
STATUS_OK = b"HTTP/1.1 200 OK\r\n"


@contextlib.contextmanager
def starved(process: ServerProcess) -> Iterator[None]:
    """Let the process run for only a few milliseconds at a time, as on an overloaded machine."""
    over = threading.Event()

    def starve() -> None:
        while not over.wait(0.1 * SHARE):
            process.signal(signal.SIGSTOP)
            over.wait(0.1 * (1 - SHARE))
            process.signal(signal.SIGCONT)

    thread = threading.Thread(target=starve)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()


async def send_request(address: str, method: str, target: str, body: bytes = b"") -> tuple[bytes, int]:
    """Return the whole response and its X-Consul-Index."""
    host, _, port = address.rpartition(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    try:
        head = f"{method} {target} HTTP/1.1\r\nHost: {address}\r\nContent-Length: {len(body)}\r\n\r\n"
        writer.write(head.encode() + body)
        found = await reader.readuntil(b"\r\n\r\n")
        headers = dict(line.lower().split(b": ", 1) for line in found.split(b"\r\n")[1:-2])
        found += await reader.readexactly(int(headers[b"content-length"]))
        return found, int(headers.get(b"x-consul-index", b"0"))
    finally:
        writer.close()


async def wait_for_a_change(address: str) -> set[bytes]:
    """Return the distinct responses of all clients, as status line and body."""
    _, index = await send_request(address, "GET", "/v1/health/service/web")
    opening = asyncio.Semaphore(AT_ONCE)
    opened = requested = 0
    all_open = asyncio.Event()

    async def client() -> bytes:
        nonlocal opened, requested
        host, _, port = address.rpartition(":")
        async with opening:
            reader, writer = await asyncio.open_connection(host, int(port))
        opened += 1
        if opened == CLIENTS:
            all_open.set()
        # All clients send at the same moment, as they do after a change.
        await all_open.wait()
        writer.write(f"GET /v1/health/service/web?index={index}&wait=600s HTTP/1.1\r\nHost: {address}\r\n\r\n".encode())
        requested += 1
        try:
            head = await reader.readuntil(b"\r\n\r\n")
            size = int(head.lower().partition(b"content-length: ")[2].partition(b"\r\n")[0])
            return head[: len(STATUS_OK)] + await reader.readexactly(size)
        finally:
            writer.close()

    clients = [asyncio.create_task(client()) for _ in range(CLIENTS)]
    while requested < CLIENTS:  # noqa: ASYNC110
        await asyncio.sleep(0.1)
    # This request is queued behind all the blocking queries.
    await send_request(address, "GET", "/v1/health/service/web")
    changed, _ = await send_request(address, "PUT", "/v1/agent/service/register", b'{"Name": "web", "Port": 81}')
    assert changed.startswith(STATUS_OK), changed
    return set(await asyncio.gather(*clients))


@pytest.mark.soak
def test_starved_member_completes_all_blocking_queries(tmp_path: Path) -> None:
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    if most < CLIENTS + 100:
        pytest.skip(f"a process may open {most} files, expected {CLIENTS + 100}")
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    with RegistryNodes(tmp_path, settings={"limits": {"http_max_conns_per_client": 0}}) as nodes:
        node = nodes.nodes[0]
        node.request("PUT", "/v1/agent/service/register", {"Name": "web", "Port": 80})
        with starved(node.process):
            responses = asyncio.run(asyncio.wait_for(wait_for_a_change(node.address), TIMEOUT))
        assert len(responses) == 1, [response[:200] for response in responses]
        (response,) = responses
        assert response.startswith(STATUS_OK), response
        assert [entry["Service"]["Port"] for entry in json.loads(response[len(STATUS_OK) :])] == [81]
