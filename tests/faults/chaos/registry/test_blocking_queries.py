"""10,000 clients wait at one member that gets little of the processor: it keeps its place in the ensemble, and answers all of them."""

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
PATIENCE = 600
SHARE = 0.1
"""Of a processor, for the member."""
ANSWER = b"HTTP/1.1 200 OK\r\n"


@contextlib.contextmanager
def starved(process: ServerProcess) -> Iterator[None]:
    """Let it run for a few milliseconds at a time, as on a machine with many others."""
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


async def ask(address: str, method: str, target: str, body: bytes = b"") -> tuple[bytes, int]:
    """The whole answer, and its index."""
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
    """The different answers of all clients, without their dates."""
    _, index = await ask(address, "GET", "/v1/health/service/web")
    opening = asyncio.Semaphore(AT_ONCE)
    opened = asked = 0
    all_open = asyncio.Event()

    async def client() -> bytes:
        nonlocal opened, asked
        host, _, port = address.rpartition(":")
        async with opening:
            reader, writer = await asyncio.open_connection(host, int(port))
        opened += 1
        if opened == CLIENTS:
            all_open.set()
        # all ask in one moment, as after a change that they have waited for
        await all_open.wait()
        writer.write(f"GET /v1/health/service/web?index={index}&wait=600s HTTP/1.1\r\nHost: {address}\r\n\r\n".encode())
        asked += 1
        try:
            head = await reader.readuntil(b"\r\n\r\n")
            size = int(head.lower().partition(b"content-length: ")[2].partition(b"\r\n")[0])
            return head[: len(ANSWER)] + await reader.readexactly(size)
        finally:
            writer.close()

    clients = [asyncio.create_task(client()) for _ in range(CLIENTS)]
    while asked < CLIENTS:  # noqa: ASYNC110
        await asyncio.sleep(0.1)
    # behind all of theirs
    await ask(address, "GET", "/v1/health/service/web")
    changed, _ = await ask(address, "PUT", "/v1/agent/service/register", b'{"Name": "web", "Port": 81}')
    assert changed.startswith(ANSWER), changed
    return set(await asyncio.gather(*clients))


@pytest.mark.soak
def test_all_of_them_are_answered(tmp_path: Path) -> None:
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    if most < CLIENTS + 100:
        pytest.skip(f"a process may open {most} files, expected {CLIENTS + 100}")
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    with RegistryNodes(tmp_path) as nodes:
        node = nodes.nodes[0]
        node.request("PUT", "/v1/agent/service/register", {"Name": "web", "Port": 80})
        with starved(node.process):
            answers = asyncio.run(asyncio.wait_for(wait_for_a_change(node.address), PATIENCE))
        assert len(answers) == 1, [answer[:200] for answer in answers]
        (answer,) = answers
        assert answer.startswith(ANSWER), answer
        assert [entry["Service"]["Port"] for entry in json.loads(answer[len(ANSWER) :])] == [81]
        assert "lost" not in node.process.output(), "the member has kept its session"
