"""The durable state of an agent: a map from keys to JSON values, in one append-only file.

Each line is one commit: eight hex digits of CRC-32, a space, and a JSON object of the changed keys, with null for a
removal. All changes that arrive during a sync form the next commit. A line is written only when the previous one is
durable, so a crash can tear only the last line. When most of the file is obsolete, it is replaced atomically.

After a failed write, as on a full disk, the file's end is unknown. Commits then fail until the file has been replaced.

``state`` lists the keys of the registrations. ``token/<setting>`` has a token that was set over HTTP, ``link/secret``
the secret that identifies the agent to the servers, and ``link/servers`` the cluster's ID and the servers' addresses.
"""

import json
import logging
import zlib
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from quorate.common.disk import Disk, Operation, Remove, Rename, Sync, Write
from quorate.common.environment import Environment, Timer
from quorate.common.time_units import SECOND
from quorate.errors import CorruptionError, StorageError

log = logging.getLogger(__name__)

FOLDER: Final = "agent"
PATH: Final = f"{FOLDER}/journal"
_NEW: Final = f"{PATH}.new"
_OBSOLETE_MAX: Final = 256 << 10
"""The file is rewritten when its size exceeds ``2 * live content + _OBSOLETE_MAX`` bytes."""
_LAZY_DELAY: Final = 1 * SECOND
_RETRY_DELAY: Final = 2 * SECOND
_encode: Final = json.JSONEncoder(separators=(",", ":")).encode

Done = Callable[[str | None], None]
"""Receives an error text, or None on success."""


class Journal:
    """A durable map. Without a ``disk`` it keeps nothing, as for ``-dev``.

    Attributes:
        is_new: True if there was no file at start-up.

    Raises:
        CorruptionError: The file is damaged before its last write.
        StorageError: The file cannot be read.
    """

    def __init__(
        self,
        env: Environment,
        disk: Disk | None,
        failed: Callable[[str], None] = log.error,
        reopen: Callable[[], Disk] | None = None,
    ) -> None:
        """Read the file. ``failed`` receives the error of each failed write.

        ``reopen`` returns a new disk for the same directory. Without it, nothing is written after a failure.
        """
        self._failed = failed
        self._env = env
        self._disk = disk
        self._reopen = reopen
        self._error: str | None = None
        self.is_new = disk is None or not disk.exists(PATH)
        self._restored: dict[str, Any] = {} if disk is None or self.is_new else _replay(disk.read(PATH))
        self._live = {key: _member(key, value) for key, value in self._restored.items()}
        self._live_bytes = sum(map(len, self._live.values()))
        self._size = -1
        """The file's size, or -1 until the first commit, which rewrites the file and so drops a torn tail."""
        self._changes: dict[str, str] = {}
        self._waiting: list[Done] = []
        self._busy = False
        self._timer: Timer | None = None

    def __contains__(self, key: str) -> bool:
        return key in self._live

    def seed(self, entries: Mapping[str, Any]) -> None:
        """Add entries as if they had been in the file at start-up."""
        self._restored |= entries
        for key, value in entries.items():
            self.put(key, value)

    def take(self, prefix: str) -> dict[str, Any]:
        """Return the entries with this key prefix as they were at start-up, and free their memory.

        The returned keys do not include the prefix.
        """
        keys = [key for key in self._restored if key.startswith(prefix)]
        return {key.removeprefix(prefix): self._restored.pop(key) for key in keys}

    def put(self, key: str, value: object) -> None:
        """Set a key, or remove it if ``value`` is None. The change is written by ``commit``, or within a second."""
        if self._disk is None:
            return
        member, before = _member(key, value), self._live.get(key, "")
        if member == before or (value is None and not before):
            return
        self._live_bytes -= len(before)
        if value is None:
            del self._live[key]
        else:
            self._live[key] = member
            self._live_bytes += len(member)
        self._changes[key] = member
        if self._timer is None:
            self._timer = self._env.call_at(self._env.now() + _LAZY_DELAY, self._commit_lazily)

    def commit(self, done: Done) -> None:
        """Call ``done`` once all changes so far are durable."""
        if self._error or self._disk is None or not (self._is_dirty or self._busy):
            done(self._error)
            return
        self._waiting.append(done)
        if not self._busy:
            self._busy = True
            self._env.call_soon(self._write)

    @property
    def _is_dirty(self) -> bool:
        # A killed process may have left its last line unsynced, so nothing counts as durable before the first commit.
        return bool(self._changes) or self._size < 0

    def _commit_lazily(self) -> None:
        self._timer = None
        self.commit(lambda error: None)

    def _retry(self) -> None:
        if self._reopen is not None:
            self._disk, self._busy = self._reopen(), True
            self._write()

    def _write(self) -> None:
        assert self._disk is not None
        is_dirty = self._is_dirty
        changes, self._changes = self._changes, {}
        waiting, self._waiting = self._waiting, []

        def written(error: StorageError | None) -> None:
            if error is not None:
                self._error, self._size = f"the agent's state cannot be saved: {error}", -1
                self._failed(self._error)
                waiting.extend(self._waiting)
                self._waiting.clear()
                self._env.call_at(self._env.now() + _RETRY_DELAY, self._retry)
            elif self._error:
                self._error = None
                log.info("the agent's state is saved again")
                self.commit(lambda error: None)  # Write the changes that arrived during the retry.
            self._busy = bool(self._waiting)
            if self._busy:
                self._env.call_soon(self._write)
            for done in waiting:
                done(self._error)

        if is_dirty:
            self._disk.submit(self._operations(changes.values()), written)
        else:
            written(None)

    def _operations(self, changes: Iterable[str]) -> list[Operation]:
        if 0 <= self._size <= 2 * self._live_bytes + _OBSOLETE_MAX:
            line, offset = _line(changes), self._size
            self._size += len(line)
            return [Write(PATH, offset, [line]), Sync(PATH)]
        line = _line(self._live.values())
        self._size = len(line)
        return [Remove(_NEW), Write(_NEW, 0, [line]), Sync(_NEW), Rename(_NEW, PATH), Sync(FOLDER)]


def _member(key: str, value: object) -> str:
    return f"{_encode(key)}:{_encode(value)}"


def _line(members: Iterable[str]) -> bytes:
    body = f"{{{','.join(members)}}}".encode()
    return b"%08x %b\n" % (zlib.crc32(body), body)


def _replay(data: bytes) -> dict[str, Any]:
    """Return the map that the file's lines add up to. Raises CorruptionError."""
    found: dict[str, Any] = {}
    offset = 0
    while not offset or offset < len(data):
        end = data.find(b"\n", offset) + 1 or len(data)
        line = data[offset:end]
        body = line[9:-1]
        if line != b"%08x %b\n" % (zlib.crc32(body), body):
            # Tolerate only a torn last line: it is incomplete, or has zeros where a sector was lost. The first line
            # cannot be torn, because it was synced before the file got its name.
            if offset and not data[end:].strip(b"\0") and (b"\0" in line or not line.endswith(b"\n")):
                break
            advice = "restore the file, or remove it and register this host's services again"
            raise CorruptionError(PATH, offset, f"the line does not match its checksum; {advice}")
        found |= json.loads(body)
        offset = end
    return {key: value for key, value in found.items() if value is not None}
