"""Writes a snapshot incrementally, so that the member keeps serving.

Apache writes snapshots in a thread. Here the event loop writes them, in slices of about a millisecond with pauses in
between. Memory use is limited to the bytes that the disk has not written yet.
"""

import logging
from collections.abc import Iterator
from typing import Final

from quorate.common.disk import Disk, Done, Operation, Remove, Sync, Write
from quorate.common.environment import Environment
from quorate.common.time_units import MILLISECOND
from quorate.errors import StorageError

_log = logging.getLogger(__name__)

TURN_BYTES: Final = 256 << 10
_TURN_TIME: Final = MILLISECOND
_SYNC_BYTES: Final = 8 << 20
"""The bytes between fsyncs, and the limit of unwritten bytes. Small fsyncs keep an epoch write from waiting long."""


class SnapshotWriter:
    """Writes ``chunks`` to ``path`` and syncs it. ``done`` is called on completion, failure or cancellation.

    After each slice, it pauses ``pause`` times as long as the slice took. With 0, it only yields to other events.
    """

    def __init__(
        self, disk: Disk, env: Environment, path: str, chunks: Iterator[bytes], turn_bytes: int, pause: int, done: Done
    ) -> None:
        self.path = path
        self.cancelled = False
        self._disk = disk
        self._env = env
        self._chunks = chunks
        self._turn_bytes = turn_bytes
        self._pause = pause
        self._done = done
        self._offset = 0
        self._synced = 0
        self._unwritten = 0
        self._scheduled = False
        """True if the next slice is scheduled. Otherwise the disk is behind, and its next completion schedules one."""
        self._ended = False

    def start(self) -> None:
        self._disk.submit([Remove(self.path)], _ignored)
        self._turn()

    def cancel(self) -> None:
        """Stop writing. ``done`` is still called, and the file may be removed after that."""
        self.cancelled = True
        # Drop the chunks, which refer to the tree. Otherwise the reference cycle between this writer and ``done`` would
        # keep the tree in memory.
        self._chunks = iter(())
        if not self._ended:
            self._ended = True
            self._disk.submit([], self._done)

    def _turn(self) -> None:
        self._scheduled = False
        if self._ended:
            return
        env = self._env
        started_at = env.now()
        pieces: list[bytes] = []
        size = 0
        last = False
        try:
            while size < self._turn_bytes and (not pieces or env.now() - started_at < _TURN_TIME):
                pieces.append(next(self._chunks))
                size += len(pieces[-1])
        except StopIteration:
            last = True
        except Exception as error:
            _log.exception("the tree cannot be written")
            self._fail(StorageError(f"{self.path}: the tree cannot be written: {error!r}"))
            return
        operations: list[Operation] = [Write(self.path, self._offset, pieces)] if size else []
        self._offset += size
        if last or self._offset - self._synced >= _SYNC_BYTES:
            operations.append(Sync(self.path))
            self._synced = self._offset
        if last:
            self._ended = True
            self._disk.submit(operations, self._done)
            return
        self._unwritten += size

        def written(error: StorageError | None) -> None:
            self._unwritten -= size
            if error is not None:
                self._fail(error)
            elif not self._scheduled and not self._ended:
                self._schedule(0)

        self._disk.submit(operations, written)
        if self._unwritten < _SYNC_BYTES:
            self._schedule((env.now() - started_at) * self._pause)

    def _schedule(self, rest: int) -> None:
        self._scheduled = True
        if rest > 0:
            self._env.call_at(self._env.now() + rest, self._turn)
        else:
            self._env.call_soon(self._turn)

    def _fail(self, error: StorageError) -> None:
        if not self._ended:
            self._ended = True
            self._done(error)


def _ignored(error: StorageError | None) -> None:
    """Ignore the error: a failed disk reports it again for the next write."""
