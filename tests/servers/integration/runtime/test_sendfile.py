"""``send_file`` over real connections: ordering with writes, slow or closed peers, and truncated files."""

import asyncio
import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from tests.servers.integration.runtime.harness import CONTENT, SEES_PAGE_CACHE, SIZE, Harness, Recorder, contexts

from quorate.common.disk import File
from quorate.runtime.disk.file_disk import FileDisk
from quorate.runtime.disk.open_files import OpenFile
from quorate.runtime.net.stream import WRITE_HIGH_WATER

pytestmark = pytest.mark.slow


class Sender(Harness):
    """A connected pair of handlers and a file to send."""

    def __init__(self, folder: Path, tls: bool) -> None:
        super().__init__()
        self.client, self.server = Recorder(), Recorder()
        self.path = folder / "f"
        self.path.write_bytes(CONTENT)
        self.disk = FileDisk(str(folder), self.loop)
        if tls:
            self.env = self.real.secured(*contexts())
        self.pair(self.client, self.server)

    @property
    def file(self) -> File:
        return self.disk.file("f")

    def close(self) -> None:
        self.client.connection.abort()
        self.until(lambda: self.server.reason and self.client.reason)
        # No descriptor of the file may remain open.
        self.disk.close()
        open_files = [os.readlink(entry) for entry in Path("/proc/self/fd").iterdir() if entry.is_symlink()]
        assert str(self.path) not in open_files
        self.real.close()
        self.loop.run_until_complete(asyncio.sleep(0))
        self.loop.close()


@pytest.fixture(params=["sendfile", "tls", "not in memory"])
def sender(tmp_path: Path, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Sender]:
    if request.param == "not in memory":
        monkeypatch.setattr(OpenFile, "in_memory", lambda *_: False)
    calls: list[int] = []
    real = os.sendfile

    def sendfile(out: int, file: int, offset: int, count: int) -> int:
        calls.append(count)
        return real(out, file, offset, count)

    monkeypatch.setattr(os, "sendfile", sendfile)
    sender = Sender(tmp_path, request.param == "tls")
    yield sender
    assert bool(calls) is (request.param == "sendfile" and SEES_PAGE_CACHE)
    sender.close()


def test_send_file_is_ordered_with_writes(sender: Sender) -> None:
    connection = sender.server.connection
    connection.write(b"head")
    connection.send_file(sender.file, 0, SIZE)
    connection.write(b"between")
    connection.send_file(sender.file, 5, 7)
    connection.send_file(sender.file, 100, 0)
    connection.send_file(sender.file, SIZE - 3_000_001, 3_000_001)
    connection.write(b"tail")
    connection.close()
    connection.write(b"never sent")
    connection.send_file(sender.file, 0, 1)
    sender.until(lambda: sender.client.reason and sender.server.reason)
    assert sender.client.data == b"".join([b"head", CONTENT, b"between", CONTENT[5:12], CONTENT[-3_000_001:], b"tail"])
    assert sender.server.reason == "closed here"


def test_a_peer_that_reads_slowly(sender: Sender) -> None:
    client, server = sender.client, sender.server
    client.connection.pause_reading()
    server.connection.send_file(sender.file, 0, SIZE)
    assert server.events[-1] == "paused"
    server.connection.write(b"!")
    assert server.connection.queued() > WRITE_HIGH_WATER
    client.connection.resume_reading()
    sender.until(lambda: len(client.data) == SIZE + 1)
    sender.until(lambda: server.connection.queued() == 0)
    assert server.events == ["connected", "paused", "resumed"]
    # Flow control for ordinary writes still works afterwards.
    client.connection.pause_reading()
    for start in (0, SIZE // 2):
        server.connection.write(CONTENT[start : start + SIZE // 2])
    sender.until(lambda: server.events[-1] == "paused")
    server.connection.send_file(sender.file, 0, 10)
    client.connection.resume_reading()
    sender.until(lambda: server.events[-1] == "resumed" and len(client.data) == 2 * SIZE + 11)
    assert client.data == CONTENT + b"!" + CONTENT + CONTENT[:10]


def test_a_peer_that_hangs_up(sender: Sender) -> None:
    sender.client.connection.pause_reading()
    sender.server.connection.send_file(sender.file, 0, SIZE)
    sender.server.connection.write(b"!")
    sender.client.connection.abort()
    sender.until(lambda: sender.server.reason)
    assert sender.server.events == ["connected", "paused", "closed"]
    assert sender.server.connection.queued() == 0


def test_file_truncated_during_send(sender: Sender, caplog: pytest.LogCaptureFixture) -> None:
    sender.client.connection.pause_reading()
    sender.server.connection.send_file(sender.file, 0, SIZE)
    os.truncate(sender.path, SIZE - 1)
    sender.client.connection.resume_reading()
    sender.until(lambda: sender.client.reason and sender.server.reason)
    assert sender.server.reason == f"sendfile: unexpected end of file at {SIZE - 1}, expected 1 bytes more"
    assert sender.server.reason in caplog.text
    assert CONTENT.startswith(sender.client.data)


def test_event_loops_in_several_threads_decrypt_concurrently() -> None:
    """Each thread receives only its own bytes."""
    accepting, connecting = contexts()

    def receive(letter: bytes) -> int:
        harness, client, server = Harness(), Recorder(), Recorder()
        harness.env = harness.real.secured(accepting, connecting)
        harness.pair(client, server)
        client.connection.write(letter * SIZE)
        harness.until(lambda: len(server.data) == SIZE)
        client.connection.abort()
        harness.until(lambda: server.reason and client.reason)
        harness.real.close()
        harness.loop.run_until_complete(asyncio.sleep(0))
        harness.loop.close()
        return server.data.count(letter)

    with ThreadPoolExecutor() as threads:
        assert list(threads.map(receive, (b"a", b"b"))) == [SIZE, SIZE]
