"""Checkpoint files: small text files of partition offsets or leader epochs, which are replaced atomically.

The first line is the version, 0, and the second is the number of entries. Each further line is one entry.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from quorate.common.disk import Operation, Remove, Rename, Sync, Write
from quorate.errors import StorageError
from quorate.servers.kafka.log.file_names import TEMPORARY
from quorate.servers.kafka.log.volume import Steps, Volume, essential

AWAIT_SYNCS = Remove(TEMPORARY)
"""A ``Remove`` that removes nothing. It makes the disk complete the earlier syncs before it runs later operations."""


class CheckpointFile:
    """A file that is replaced through a temporary file. Saves during a write are coalesced into the newest one."""

    def __init__(self, volume: Volume, path: str, run: Callable[[Steps], object] | None = None) -> None:
        """Create the writer. ``run`` starts the task that writes the file, and defaults to ``volume.run``."""
        self._volume = volume
        self._run = run or volume.run
        self._waiting: list[Callable[[Any], None]] = []
        self._path = path
        self._newest: bytes | None = None
        self._next: bytes | None = None
        self._writing = False
        self._superseded = False

    @property
    def newest(self) -> bytes | None:
        """The content that the file has once all writes are done, or None if that is unknown."""
        return self._newest

    def save(self, content: bytes) -> None:
        """Write ``content`` in the background, unless it equals the last saved content."""
        if content == self._newest:
            return
        self._newest = self._next = content
        if not self._writing:
            self._writing = True
            self._run(self._save())

    def saved(self, resume: Callable[[Any], None]) -> None:
        """Wait until the newest content is durable.

        This method is a ``volume.Step``. It never completes if the save is stopped.
        """
        if self._writing:
            self._waiting.append(resume)
        else:
            # Wait for the disk's queue, which may still hold a write barrier that superseded the save.
            self._volume.enqueue((), resume)

    def _save(self) -> Steps:
        failed: StorageError | None = None
        try:
            while self._next is not None:
                content, self._next = self._next, None
                self._superseded = False
                yield from essential(replace(self._volume, self._path, content, lambda: self._superseded))
        except StorageError as error:
            failed = error
            self._volume.fail(error)
        self._writing = False
        waiting, self._waiting = self._waiting, []
        for resume in waiting:
            resume(failed)

    def supersede(self, content: bytes) -> tuple[str, bytes]:
        """Cancel pending saves, because the caller writes ``content`` at once with ``write_barrier``.

        A save in progress must not overwrite that newer content. Return the path and the content.
        """
        self.cancel()
        self._newest = content
        return self._path, content

    def cancel(self) -> None:
        """Cancel the saves that have not submitted their rename yet."""
        self._newest = self._next = None
        self._superseded = True


def write_barrier(contents: Iterable[tuple[str, bytes]], folder: str = "") -> list[Operation]:
    """Return operations that durably replace these files before any operation submitted later is executed.

    All other queued operations of the disk wait for them.
    """
    operations: list[Operation] = []
    renames: list[Operation] = []
    for path, content in contents:
        temporary = f"{path}.first{TEMPORARY}"
        operations += Remove(temporary), Write(temporary, 0, [content]), Sync(temporary)
        renames.append(Rename(temporary, path))
    return [*operations, *renames, Sync(folder), AWAIT_SYNCS]


def replace(volume: Volume, path: str, content: bytes, superseded: Callable[[], bool] = lambda: False) -> Steps:
    """Replace the file atomically and durably.

    If another writer replaces the file meanwhile, ``superseded`` must return True. This write is then discarded.
    """
    temporary = path + TEMPORARY
    yield volume.submit(Write(temporary, 0, [content]))
    yield volume.flush(temporary)
    if superseded():
        yield volume.submit(Remove(temporary))
        return
    yield volume.submit(Rename(temporary, path))
    yield volume.flush(path.rpartition("/")[0])


def pack_offsets(offsets: Mapping[tuple[str, int], int]) -> bytes:
    """Encode a checkpoint of offsets by topic and partition."""
    return _pack([f"{topic} {partition} {offset}" for (topic, partition), offset in offsets.items()])


def without_partitions(content: bytes, partitions: Iterable[tuple[str, int]]) -> bytes:
    """Cut the entries of these partitions out of a result of ``pack_offsets``, without decoding the others."""
    count_start = content.index(b"\n") + 1
    count_end = content.index(b"\n", count_start)
    count = int(content[count_start:count_end])
    entries = content[count_end:]  # Each entry is between two line breaks.
    for topic, partition in partitions:
        start = entries.find(f"\n{topic} {partition} ".encode())
        if start >= 0:
            end = entries.index(b"\n", start + 1)
            entries = entries[:start] + entries[end:]
            count -= 1
    return content[:count_start] + str(count).encode() + entries


def unpack_offsets(content: bytes) -> dict[tuple[str, int], int] | None:
    """Decode a checkpoint of offsets, or return None if it is malformed.

    An empty file is valid: Kafka creates it empty, and writes it once there is an entry.
    """
    rows = _unpack(content, 3) if content else []
    return None if rows is None else {(row[0], int(row[1])): int(row[2]) for row in rows}


def pack_epochs(entries: Iterable[tuple[int, int]]) -> bytes:
    """Encode a checkpoint of pairs of leader epoch and start offset."""
    return _pack([f"{epoch} {start}" for epoch, start in entries])


def unpack_epochs(content: bytes) -> list[tuple[int, int]] | None:
    """Decode a checkpoint of leader epochs, or return None if it is malformed."""
    rows = _unpack(content, 2)
    return None if rows is None else [(int(row[0]), int(row[1])) for row in rows]


def _pack(lines: list[str]) -> bytes:
    return "\n".join(["0", str(len(lines)), *lines, ""]).encode()


def _unpack(content: bytes, fields: int) -> list[list[str]] | None:
    """Return the entries, or None if the file is malformed. All fields except a topic name must be numbers."""
    lines = content.decode("utf-8", "replace").split("\n")
    if len(lines) < 2 or lines[0].strip() != "0" or not lines[1].strip().isdecimal():
        return None
    rows = [line.split() for line in lines[2 : 2 + int(lines[1])]]
    if len(rows) != int(lines[1]) or any(len(row) != fields or not all(map(_is_number, row[-2:])) for row in rows):
        return None
    return rows


def _is_number(text: str) -> bool:
    return text.removeprefix("-").isdecimal()
