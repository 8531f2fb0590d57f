"""Access to the status APIs and the files of running members."""

import asyncio
import json
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from typing import Any

from quorate.cluster.inspection.errors import UnreachableError
from quorate.cluster.inspection.zookeeper import four_letter_word
from quorate.common.address import split_host_port
from quorate.common.disk import Done, Operation
from quorate.common.time_units import SECOND
from quorate.demos.narration import TIMEOUT
from quorate.runtime.disk.file_disk import FileDisk
from quorate.testing import Member

_LOG_BYTES = 256 << 10
"""How much of a log file is read. A demo writes less, and the preallocated rest of the file is slow to scan."""


def get(member: Member, path: str) -> Any:
    """Return the JSON from a member's HTTP port, or None if the status is not 200."""
    connection = HTTPConnection("127.0.0.1", member.ports["http"], timeout=TIMEOUT / SECOND)
    connection.request("GET", path, headers={"Accept": "application/json", "Connection": "close"})
    with connection.getresponse() as response:
        return json.load(response) if response.status == 200 else None


def send_word(address: str, word: bytes) -> str:
    """Return ZooKeeper's response to a four-letter word, or "" if the member is down."""
    try:
        return asyncio.run(four_letter_word(*split_host_port(address), word, None, TIMEOUT / SECOND))
    except UnreachableError:
        return ""


class _LiveDisk(FileDisk):
    """A read-only view of a running member's files, which shows only the first ``_LOG_BYTES`` of each.

    All writes are ignored, because the code that reads a log may try to repair it.
    """

    def submit(self, operations: Sequence[Operation], done: Done) -> None: ...

    def size(self, path: str) -> int:
        return min(super().size(path), _LOG_BYTES)

    def read(self, path: str, offset: int = 0, length: int = -1) -> bytes:
        left = max(self.size(path) - offset, 0)
        return super().read(path, offset, left if length < 0 else min(length, left))


@contextmanager
def opened(folder: str) -> Iterator[FileDisk]:
    """Open a running member's data directory, to read its log."""
    with closing(asyncio.new_event_loop()) as loop, closing(_LiveDisk(folder, loop)) as disk:
        yield disk
