"""The compiled code's closures keep their variables while an earlier closure is being freed."""

import asyncio
import os
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import quorate.builds  # noqa: F401
from quorate.runtime.disk.file_disk import DiskFile
from quorate.runtime.disk.open_files import OpenFile
from quorate.runtime.process.worker import Worker

TOO_LARGE_FOR_THE_LOOP = 1 << 24


def test_a_read_may_begin_while_an_earlier_read_closes_its_file(tmp_path: Path) -> None:
    """A disk's thread gives up the GIL when it closes a file, so the event loop can begin a read just then."""
    (path := tmp_path / "segment").write_bytes(b"0123")
    jobs: list[Callable[[], Any]] = []

    class Queue(Worker):
        def submit(self, work: Callable[[], Any], done: Callable[[Any], None]) -> None:
            jobs.append(work)

    class Deleted(OpenFile):
        def __del__(self) -> None:
            super().__del__()
            read(OpenFile, 2)

    def read(kind: type[OpenFile], offset: int) -> None:
        file = DiskFile(kind(os.open(path, os.O_RDONLY), False), str(path), loop, Queue(loop, "reads"), False)
        file.read(offset, TOO_LARGE_FOR_THE_LOOP, lambda _: None)

    with closing(asyncio.new_event_loop()) as loop:
        read(Deleted, 0)
        assert jobs.pop()() == b"0123"
        assert jobs.pop()() == b"23"
