"""Small text files that are replaced as a whole: offsets of partitions, leader epochs.

Each begins with its version, 0, and the number of entries; then comes one entry a line.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from quorate.common.disk import Operation, Remove, Rename, Sync, Write
from quorate.errors import StorageError
from quorate.kafka.log.file_names import TEMPORARY
from quorate.kafka.log.volume import Steps, Volume


class CheckpointFile:
    """Written by way of a temporary file. Of contents that come while one is written, only the newest is written."""

    __slots__ = ("_newest", "_next", "_path", "_run", "_superseded", "_volume", "_waiting", "_writing")

    def __init__(self, volume: Volume, path: str, run: Callable[[Steps], object] | None = None) -> None:
        """``run`` starts the steps that write the file; by default the volume does."""
        self._volume = volume
        self._run = run or volume.run
        self._waiting: list[Callable[[Any], None]] = []
        self._path = path
        self._newest: bytes | None = None
        self._next: bytes | None = None
        self._writing = False
        self._superseded = False

    def save(self, content: bytes) -> None:
        """Beside other work; nothing if it was saved already."""
        if content == self._newest:
            return
        self._newest = self._next = content
        if not self._writing:
            self._writing = True
            self._run(self._save())

    def saved(self, resume: Callable[[Any], None]) -> None:
        """A step: wait until the newest content is durable."""
        if self._writing:
            self._waiting.append(resume)
        else:
            self._volume.disk.submit((), resume)  # it may have been overtaken

    def _save(self) -> Steps:
        failed: StorageError | None = None
        try:
            while self._next is not None:
                content, self._next = self._next, None
                self._superseded = False
                yield from replace(self._volume, self._path, content, lambda: self._superseded)
        except StorageError as error:
            failed = error
            self._volume.fail(error)
        finally:
            self._writing = False
            waiting, self._waiting = self._waiting, []
            for resume in waiting:
                resume(failed)

    def supersede(self, content: bytes) -> tuple[str, bytes]:
        """The content is written by another way at once (``write_barrier``): what is under way here must not replace it. Returns path and content."""
        self._newest = content
        self._next = None
        self._superseded = True
        return self._path, content


def write_barrier(contents: Iterable[tuple[str, bytes]], folder: str = "") -> list[Operation]:
    """Operations by which files have these contents, durably, before what is submitted behind them is carried out. Everything waits for that."""
    operations: list[Operation] = []
    renames: list[Operation] = []
    for path, content in contents:
        urgent = f"{path}.first{TEMPORARY}"
        operations += Remove(urgent), Write(urgent, 0, [content]), Sync(urgent)
        renames.append(Rename(urgent, path))
    # the removal has nothing to remove, but the disk syncs before it goes on
    return [*operations, *renames, Sync(folder), Remove(TEMPORARY)]


def replace(volume: Volume, path: str, content: bytes, superseded: Callable[[], bool] = lambda: False) -> Steps:
    """Afterwards the file is durable with this content; there is always one content or the other. Nothing else may be replacing it, unless ``superseded`` tells."""
    temporary = path + TEMPORARY
    yield volume.submit(Write(temporary, 0, [content]))
    yield volume.flush(temporary)
    if superseded():
        yield volume.submit(Remove(temporary))
        return
    yield volume.submit(Rename(temporary, path))
    yield volume.flush(path.rpartition("/")[0])


def pack_offsets(offsets: Mapping[tuple[str, int], int]) -> bytes:
    """By topic and partition."""
    return _pack([f"{topic} {partition} {offset}" for (topic, partition), offset in offsets.items()])


def unpack_offsets(content: bytes) -> dict[tuple[str, int], int] | None:
    """None if the file makes no sense. Kafka makes it empty, and writes to it when there is something to tell."""
    rows = _unpack(content, 3) if content else []
    return None if rows is None else {(row[0], int(row[1])): int(row[2]) for row in rows}


def pack_epochs(entries: Iterable[tuple[int, int]]) -> bytes:
    """Pairs of epoch and first offset."""
    return _pack([f"{epoch} {start}" for epoch, start in entries])


def unpack_epochs(content: bytes) -> list[tuple[int, int]] | None:
    """None if the file makes no sense."""
    rows = _unpack(content, 2)
    return None if rows is None else [(int(row[0]), int(row[1])) for row in rows]


def _pack(lines: list[str]) -> bytes:
    return "\n".join(["0", str(len(lines)), *lines, ""]).encode()


def _unpack(content: bytes, fields: int) -> list[list[str]] | None:
    """The entries, of which all fields but a topic's name are numbers."""
    lines = content.decode("utf-8", "replace").split("\n")
    if len(lines) < 2 or lines[0].strip() != "0" or not lines[1].strip().isdecimal():
        return None
    rows = [line.split() for line in lines[2 : 2 + int(lines[1])]]
    if len(rows) != int(lines[1]) or any(len(row) != fields or not all(map(_is_number, row[-2:])) for row in rows):
        return None
    return rows


def _is_number(text: str) -> bool:
    return text.removeprefix("-").isdecimal()
