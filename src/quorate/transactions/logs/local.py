"""A decision log in one file, for a single machine and for tests. Processes that share the file use a file lock.

The file is a sequence of entries, each ``u32 length, u32 CRC-32 of the rest, u8 kind, u64 flushed, body``. An entry is
a decision record, the removal of a record, the file's identity, a register or the horizon (``protocol.decision_log``
defines the last two). Zeros are preallocated after the entries, because a flush that does not change the file's size
takes half the time. Concurrent decisions of several threads share one write and one flush (group commit). A file that
consists mostly of obsolete entries is replaced by a compacted copy.

Bodies are text, and a register's value is in Base64. So a body has no zeros, and cannot be mistaken for the end of the
entries or for an entry.

``flushed`` says how much of the file the entry's writer knew to be on disk. After a power failure, any subset of
the unflushed pages may have been written. So everything after the first incomplete entry is overwritten with zeros;
otherwise it could be read as entries once the gap is filled. If a later entry says that the damaged part had been
flushed, the file is corrupt.
"""

import base64
import errno
import fcntl
import os
import stat
import struct
import threading
import zlib
from bisect import bisect_left, bisect_right, insort
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from types import TracebackType

from quorate.errors import CorruptionError, StorageError
from quorate.runtime.process import fork, syscalls
from quorate.transactions.gtid import Gtid, check_space
from quorate.transactions.protocol.decision_log import Register, check_register, presumed_abort
from quorate.transactions.protocol.records import VERSION, DecisionRecord, is_settled, merged, unpack

_HEAD = struct.Struct(">II")
_KIND = struct.Struct(">BQ")
_RECORD, _REMOVE, _HORIZON, _IDENTITY, _REGISTER = 1, 2, 3, 5, 6
ENTRY_MAX = 2 << 20
_REWRITE_BYTES = 4 << 20
_PREALLOCATE_BYTES = 1 << 20
_READ_BYTES = 1 << 12
_TAIL_BYTES = 128
_MAGIC = b"quorate transactions 2\n"
_RECORD_PREFIX = f'{{"v":{VERSION},"gtid":"'.encode()
"""The prefix of an encoded record."""


class LocalLog:
    """A ``DecisionLog`` in a local file. It is safe for several threads and processes.

    Examples:
        >>> from quorate.transactions import Postgres
        >>> from quorate.transactions.sync import Coordinator
        >>> stock = Postgres("stock", postgres_url)
        >>> log = tmp_path / "decisions"  # The coordinator opens a LocalLog for a Path.
        >>> with Coordinator(log, [stock], space="local") as coordinator, coordinator.transaction() as tx:
        ...     cursor = tx.enlist(stock).execute("update stock set units = units - 1")
    """

    blocks = True
    """The methods block on the disk."""
    last_resource = None
    unreadable = ()

    def __init__(self, path: Path | str, space: str = "default") -> None:
        """Open the file, and create it and its directory if necessary. ``space`` is the coordinator's space.

        Raises:
            StorageError: The file cannot be opened or read.
            CorruptionError: The file is damaged, or is not a decision log.
        """
        self.path = Path(path)
        self._records: dict[str, DecisionRecord | bytes] = {}
        """The records, by transaction id. Those of other processes are decoded on demand, which is rare."""
        self._unsettled: dict[str, None] = {}
        self._settled: list[str] = []
        """The ids of the settled records, sorted. The others are the keys of ``_unsettled``."""
        self._space = check_space(space)
        self._registers: dict[str, tuple[int, bytes]] = {}
        """The version and the entry's body of each register, by ``<space>/<participant>/<name>``."""
        self._horizon = 0.0
        self._lock = threading.Lock()
        self._pending: deque[_PendingDecision] = deque()
        self._flushing = threading.Condition(threading.Lock())
        self._written = 0
        self._flushed = 0
        self._in_flush = False
        self._failed: OSError | None = None
        self._at = 0
        self._tail = b""
        """The last bytes before ``_at``. They change if the file is truncated or overwritten in place."""
        self._preallocated = 0
        self._durable = 0
        """The offset up to which the file is flushed, according to its entries."""
        self._own_flush = (0, 0)
        """The file (``_file``) and the offset of this process's last flush."""
        self._file = 0
        """Counts the files that have been opened, because a rewrite replaces the file."""
        self._identity = ""
        self._sizes: dict[str, int] = {}
        self._live_bytes = 0
        try:
            self.path.parent.mkdir(parents=True, exist_ok=True)
            self._descriptor = self._open(os.O_CREAT)
            self._sync_folder()
        except OSError as error:
            raise StorageError(f"{self.path}: {error.strerror or error}") from error
        with self._locked():
            self._catch_up()
        fork.register(self)

    def _open(self, flags: int = 0) -> int:
        self._file += 1
        descriptor = os.open(self.path, os.O_RDWR | os.O_CLOEXEC | flags, 0o600)
        self._inode = os.fstat(descriptor).st_ino
        return descriptor

    def forked(self) -> None:
        """Reopen the file in a forked child.

        The file lock belongs to the shared open file, so it would not exclude the parent and the child from each other.
        """
        self._lock = threading.Lock()
        self._pending.clear()
        self._flushing = threading.Condition(threading.Lock())
        self._in_flush = False
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._reset_state()
            try:
                self._descriptor = self._open()
            except OSError:
                # The next use reports the error.
                self._descriptor = -1

    def close(self) -> None:
        with self._lock:
            if self._descriptor >= 0:
                os.close(self._descriptor)
                self._descriptor = -1

    # ---- DecisionLog

    def decide(self, record: DecisionRecord, attached_writes: object = None) -> DecisionRecord:
        if attached_writes is not None:
            raise StorageError("a local decision log does not support writes attached to a decision")
        pending = _PendingDecision(record)
        self._pending.append(pending)
        with self._lock:
            # The previous holder of the lock may have written this decision together with its own.
            if not pending.done:
                self._decide_pending()
        if pending.error is not None:
            raise pending.error
        # Flush even if the record already existed, because the process that wrote it may not have flushed it yet.
        self._flush(pending.mark)
        return pending.record

    def _decide_pending(self) -> None:
        """Decide the pending records of all threads with one file lock and one write. The caller holds ``_lock``."""
        batch = []
        while self._pending:
            batch.append(self._pending.popleft())
        error: Exception | None = StorageError(f"{self.path}: the writing of a decision was interrupted")
        try:
            self._lock_file()
            try:
                self._catch_up()
                new: dict[str, DecisionRecord] = {}
                for pending in batch:
                    name = pending.record.gtid.text
                    found = self._record(name) or new.get(name)
                    if found is not None:
                        pending.record = found
                    elif pending.record.gtid.deadline < self._horizon:
                        pending.record = presumed_abort(pending.record.gtid, pending.record.at, pending.record.by)
                    else:
                        new[name] = pending.record
                if new:
                    packed = {
                        pending.record.gtid.text: pending.body
                        for pending in batch
                        if pending.record is pending.proposed
                    }
                    self._append([(_RECORD, packed[name], record) for name, record in new.items()])
                error = None
            finally:
                self._unlock_file()
        except OSError as raised:
            error = StorageError(f"{self.path}: {raised.strerror or raised}")
        except Exception as raised:
            error = raised
        finally:
            for pending in batch:
                pending.error, pending.mark, pending.done = error, self._written, True

    def read(self, gtid: Gtid) -> DecisionRecord | None:
        with self._locked():
            self._catch_up()
            found = self._record(gtid.text)
            mark = self._written
            if found is None:
                return presumed_abort(gtid, self._horizon, "recovery") if gtid.deadline < self._horizon else None
        self._flush(mark)
        return found

    def records(self) -> Sequence[DecisionRecord]:
        with self._locked():
            self._catch_up()
            found = [record for name in self._unsettled if (record := self._record(name)) is not None]
            mark = self._written
        self._flush(mark)
        return found

    def finished(self, after: str, limit: int) -> Sequence[DecisionRecord]:
        with self._locked():
            self._catch_up()
            at = bisect_right(self._settled, after)
            found = [record for name in self._settled[at : at + limit] if (record := self._record(name)) is not None]
            mark = self._written
        self._flush(mark)
        return found

    def amend(self, records: Sequence[DecisionRecord]) -> None:
        with self._locked():
            self._catch_up()
            stored = [(self._record(record.gtid.text), record) for record in records]
            changes = [merged(found, record) for found, record in stored if found is not None]
            self._append([(_RECORD, change.pack(), change) for change in changes])

    def forget(self, gtids: Sequence[Gtid], horizon: float) -> None:
        with self._locked():
            self._catch_up()
            entries: list[_Entry] = []
            if horizon > self._horizon:
                entries.append((_HORIZON, repr(horizon).encode(), None))
            entries += [(_REMOVE, gtid.text.encode(), None) for gtid in gtids if gtid.text in self._records]
            self._append(entries)
            if self._mostly_obsolete():
                self._rewrite()

    def registers(self, participant: str) -> Sequence[Register]:
        prefix = f"{self._space}/{participant}/"
        with self._locked():
            self._catch_up()
            found = sorted(item for item in self._registers.items() if item[0].startswith(prefix))
            mark = self._written
        self._flush(mark)
        return [_register(key.removeprefix(prefix), *stored) for key, stored in found]

    def read_register(self, participant: str, name: str) -> Register | None:
        with self._locked():
            self._catch_up()
            stored = self._registers.get(f"{self._space}/{participant}/{name}")
            mark = self._written
        self._flush(mark)
        return None if stored is None else _register(name, *stored)

    def write_register(self, participant: str, name: str, version: int, value: bytes) -> bool:
        check_register(name, value)
        key = f"{self._space}/{participant}/{name}"
        body = f"{key} {version + 1} ".encode() + base64.b64encode(value)
        with self._locked():
            self._catch_up()
            matches = self._registers.get(key, (0, b""))[0] == version
            if matches and self._mostly_obsolete():
                self._rewrite({key: (version + 1, body)})
                return True
            if matches:
                self._append([(_REGISTER, body, None)])
            mark = self._written
        self._flush(mark)
        return matches

    # ---- The file

    def _locked(self) -> "_FileLock":
        return _FileLock(self)

    def lock(self) -> None:
        self._lock.acquire()
        try:
            self._lock_file()
        except BaseException as error:
            self._lock.release()
            if isinstance(error, OSError):
                raise StorageError(f"{self.path}: {error.strerror or error}") from error
            raise

    def unlock(self) -> None:
        try:
            self._unlock_file()
        finally:
            self._lock.release()

    def _lock_file(self) -> None:
        try:
            while True:
                if self._descriptor < 0:
                    raise StorageError(f"{self.path}: the log is closed")
                fcntl.flock(self._descriptor, fcntl.LOCK_EX)
                # Another process may have replaced the file with a rewritten one in the meantime.
                if self._inode == _inode(self.path):
                    return
                # A missing file is not created again, because its decisions are lost with it.
                new = self._open()
                os.close(self._descriptor)
                self._descriptor = new
                self._reset_state()
                # Sync the directory, because the other process may not have made the replacement durable yet, or may
                # have died before it did.
                self._sync_folder()
        except BaseException:
            with suppress(OSError):
                self._unlock_file()
            raise

    def _unlock_file(self) -> None:
        if self._descriptor >= 0:
            fcntl.flock(self._descriptor, fcntl.LOCK_UN)

    def _reset_state(self) -> None:
        self._records.clear()
        self._unsettled.clear()
        self._settled.clear()
        self._sizes.clear()
        self._registers.clear()
        self._horizon = 0.0
        self._at = self._preallocated = self._durable = self._live_bytes = 0

    def _catch_up(self) -> None:
        """Read the entries that other processes have appended."""
        if not self._at:
            data = os.pread(self._descriptor, len(_MAGIC), 0)
            if data != _MAGIC:
                if not _MAGIC.startswith(data.rstrip(b"\0")):
                    raise CorruptionError(
                        str(self.path), 0, f"this is not a decision log of format 2: it begins with {data!r}"
                    )
                self._initialize_file()
                return
            self._at, self._tail = len(_MAGIC), _MAGIC
        else:
            known = len(self._tail)
            data = os.pread(self._descriptor, known + _HEAD.size, self._at - known)
            if not data.startswith(self._tail):
                raise StorageError(f"{self.path}: the decision log was truncated or overwritten while it was open")
            if not any(data[known:]):
                return
        data = self._read_appended()
        at = 0
        while True:
            entry = _entry(data, at)
            if entry is None:
                break
            kind, durable, body, at = entry
            self._durable = max(self._durable, durable)
            self._apply(kind, body)
        if at < len(data):
            self._erase_torn_write(data, at)
        self._at += at
        self._tail = data[max(0, at - _TAIL_BYTES) : at] or self._tail
        self._written += 1
        if not self._identity:
            raise CorruptionError(str(self.path), len(_MAGIC), "the decision log does not begin with its identity")

    def _initialize_file(self) -> None:
        if self._identity:
            raise StorageError(f"{self.path}: the decision log was replaced by an empty file")
        os.pwrite(self._descriptor, _MAGIC, 0)
        self._at, self._tail = len(_MAGIC), _MAGIC
        self._append([(_IDENTITY, os.urandom(8).hex().encode(), None)])

    def _read_appended(self) -> bytes:
        """Return the bytes from the current offset up to the preallocated zeros.

        After a crash, there may be a gap of zeros with more data after it, so the first read goes to the end of the
        file. Later appends have no gaps.
        """
        size = os.fstat(self._descriptor).st_size
        read = size if self._at == len(_MAGIC) else _READ_BYTES
        while True:
            data = os.pread(self._descriptor, read, self._at)
            found = data.rstrip(b"\0")
            # A run of zeros that has the length of an entry's two headers marks the end, because no entry contains such
            # a run.
            if len(data) - len(found) >= _HEAD.size + _KIND.size or self._at + len(data) >= size:
                return found
            read *= 4

    def _erase_torn_write(self, data: bytes, at: int) -> None:
        """Overwrite a torn write with zeros. Raises CorruptionError if a crash cannot explain the damage."""
        end = len(data.rstrip(b"\0"))
        for later in range(at, end):
            entry = _entry(data, later)
            if entry is not None and entry[1] > self._at + at:
                raise CorruptionError(
                    str(self.path), self._at + at, "an entry is corrupt although it was synced to disk"
                )
        if self._durable > self._at + at:
            raise CorruptionError(
                str(self.path), self._at + at, "the log is truncated: entries synced to disk are missing"
            )
        _write(self._descriptor, bytes(end - at), self._at + at)

    def _record(self, name: str) -> DecisionRecord | None:
        found = self._records.get(name)
        if isinstance(found, bytes):
            found = self._records[name] = unpack(found)
        return found

    def _apply(self, kind: int, body: bytes, record: DecisionRecord | None = None) -> None:
        """Apply an entry to the in-memory state. ``record`` is the decoded ``body``, if it is available."""
        if kind == _RECORD:
            name = _name_of(body) if record is None else record.gtid.text
            self._live_bytes += len(body) - self._sizes.get(name, 0)
            self._sizes[name] = len(body)
            self._unlist(name)
            self._records[name] = record or body
            if is_settled(body):
                insort(self._settled, name)
            else:
                self._unsettled[name] = None
        elif kind == _REMOVE:
            name = body.decode()
            self._unlist(name)
            self._records.pop(name, None)
            self._live_bytes -= self._sizes.pop(name, 0)
        elif kind == _REGISTER:
            encoded, version, _ = body.split(b" ")
            key = encoded.decode()
            self._live_bytes += len(body) - len(self._registers.get(key, (0, b""))[1])
            self._registers[key] = (int(version), body)
        elif kind == _IDENTITY:
            if self._identity not in ("", body.decode()):
                raise StorageError(f"{self.path}: the file was replaced by another decision log")
            self._identity = body.decode()
        elif kind == _HORIZON:
            self._horizon = max(self._horizon, float(body))

    def _unlist(self, name: str) -> None:
        if name in self._unsettled:
            del self._unsettled[name]
        elif name in self._records:
            del self._settled[bisect_left(self._settled, name)]

    def _check_writable(self) -> None:
        if self._failed is not None:
            raise StorageError(
                f"{self.path}: an earlier flush failed ({self._failed.strerror}), so nothing more is written"
            )

    def _append(self, entries: "Sequence[_Entry]") -> None:
        """Append entries. They are visible to all processes immediately, and durable after the next flush."""
        self._check_writable()
        file, up_to = self._own_flush
        if file == self._file:
            self._durable = max(self._durable, up_to)
        written = b"".join([_packed(kind, self._durable, body) for kind, body, _ in entries])
        try:
            end = self._at + len(written)
            if end > self._preallocated:
                self._preallocated = max(os.fstat(self._descriptor).st_size, self._at)
                while end > self._preallocated:
                    _write(self._descriptor, bytes(_PREALLOCATE_BYTES), self._preallocated)
                    self._preallocated += _PREALLOCATE_BYTES
            _write(self._descriptor, written, self._at)
        except OSError as error:
            with suppress(OSError):
                os.pwrite(self._descriptor, bytes(len(written)), self._at)
            raise StorageError(f"{self.path}: {error.strerror or error}") from error
        self._at += len(written)
        self._tail = written[-_TAIL_BYTES:] or self._tail
        self._written += 1
        for kind, body, record in entries:
            self._apply(kind, body, record)

    def _flush(self, mark: int) -> None:
        """Wait until all writes up to ``mark`` are on disk. One thread flushes, and the others wait for it."""
        with self._flushing:
            while True:
                if self._failed is not None:
                    raise StorageError(f"{self.path}: {self._failed.strerror or self._failed}")
                if self._flushed >= mark:
                    return
                if not self._in_flush:
                    break
                self._flushing.wait()
            self._in_flush = True
        descriptor = -1
        try:
            # Use a duplicate descriptor, because the file may be rewritten in the meantime. A rewrite flushes
            # everything.
            with self._lock:
                covered, file, up_to = self._written, self._file, self._at
                descriptor = os.dup(self._descriptor)
            syscalls.fdatasync(descriptor)
            self._own_flush = (file, up_to)
        except BaseException as error:
            if not isinstance(error, OSError):
                with self._flushing:
                    self._in_flush = False
                    self._flushing.notify_all()
                raise
            # Mark the log as failed. The kernel may have dropped the pages that it could not write, so a later flush
            # would not prove that the data is on disk.
            with self._flushing:
                self._failed = error
                self._in_flush = False
                self._flushing.notify_all()
            raise StorageError(f"{self.path}: {error.strerror or error}") from error
        finally:
            if descriptor >= 0:
                os.close(descriptor)
        with self._flushing:
            self._flushed = max(self._flushed, covered)
            self._in_flush = False
            self._flushing.notify_all()

    def _mostly_obsolete(self) -> bool:
        return self._at > _REWRITE_BYTES and self._live_bytes < self._at // 4

    def _rewrite(self, changed_registers: dict[str, tuple[int, bytes]] | None = None) -> None:
        """Replace the file with one that has only the live entries. The caller holds the old file's lock."""
        self._check_writable()
        new = self.path.with_name(self.path.name + ".new")
        registers = self._registers | (changed_registers or {})
        data = bytearray(_MAGIC)
        for kind, body in [
            (_IDENTITY, self._identity.encode()),
            (_HORIZON, repr(self._horizon).encode()),
            *[(_RECORD, found if isinstance(found, bytes) else found.pack()) for found in self._records.values()],
            *[(_REGISTER, body) for _, body in registers.values()],
            # End with a redundant entry, because damage to the last entry is mistaken for a torn write.
            (_IDENTITY, self._identity.encode()),
        ]:
            # Mark all earlier bytes as flushed, because the whole file is flushed before another process can see it.
            data += _packed(kind, len(data), body)
        old = os.fstat(self._descriptor)
        new.unlink(missing_ok=True)
        with open(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600), "wb") as file:
            # Registers hold application data, so copy the old file's permissions and owner. Only root can make another
            # user the owner.
            for owner in ((-1, old.st_gid), (old.st_uid, -1)):
                with suppress(PermissionError):
                    os.fchown(file.fileno(), *owner)
            os.fchmod(file.fileno(), stat.S_IMODE(old.st_mode))
            file.write(data)
            file.flush()
            syscalls.fsync(file.fileno())
        os.replace(new, self.path)
        self._sync_folder()
        # The old descriptor still holds the lock. The next ``_lock_file`` notices the new file.

    def _sync_folder(self) -> None:
        folder = os.open(self.path.parent, os.O_RDONLY)
        try:
            syscalls.fsync(folder)
        finally:
            os.close(folder)


_Entry = tuple[int, bytes, DecisionRecord | None]
"""An entry's kind, its body, and the decoded record if it is one."""


class _PendingDecision:
    """A decision that a thread waits for.

    Once it is ``done``, ``record`` is the stored decision, and ``mark`` is the write that must be flushed first.
    """

    def __init__(self, record: DecisionRecord) -> None:
        self.record = self.proposed = record
        self.body = record.pack()
        self.mark = 0
        self.error: Exception | None = None
        self.done = False


class _FileLock:
    def __init__(self, log: LocalLog) -> None:
        self._log = log

    def __enter__(self) -> None:
        self._log.lock()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._log.unlock()
        if isinstance(error, OSError):
            raise StorageError(f"{self._log.path}: {error.strerror or error}") from error


def _write(descriptor: int, data: bytes, at: int) -> None:
    if os.pwrite(descriptor, data, at) != len(data):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def _packed(kind: int, durable: int, body: bytes) -> bytes:
    data = _KIND.pack(kind, durable) + body
    return _HEAD.pack(len(data), zlib.crc32(data)) + data


def _entry(data: bytes, at: int) -> tuple[int, int, bytes, int] | None:
    """Return the kind, flushed offset, body and end of the entry at ``at``, or None if it is incomplete."""
    if len(data) - at < _HEAD.size:
        return None
    size, crc = _HEAD.unpack_from(data, at)
    if not _KIND.size <= size <= ENTRY_MAX:
        return None
    found = data[at + _HEAD.size : at + _HEAD.size + size]
    if len(found) != size or zlib.crc32(found) != crc:
        return None
    kind, durable = _KIND.unpack_from(found)
    return kind, durable, found[_KIND.size :], at + _HEAD.size + size


def _register(name: str, version: int, body: bytes) -> Register:
    return Register(name, version, base64.b64decode(body.rpartition(b" ")[2]))


def _name_of(body: bytes) -> str:
    """Return the transaction id of an encoded record."""
    if not body.startswith(_RECORD_PREFIX):
        return unpack(body).gtid.text
    return body[len(_RECORD_PREFIX) : body.index(b'"', len(_RECORD_PREFIX))].decode()


def _inode(path: Path) -> int:
    try:
        return os.stat(path).st_ino
    except OSError:
        return -1
