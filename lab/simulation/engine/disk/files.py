"""The files of a virtual disk: the state that processes see, and the state that is certain to survive a power loss.

File contents are in ``content``. Directories are one table of names, with a journal of the changes to it.

The creation, rename or removal of a file is durable only after its directory is synced. A sync of the file itself
guarantees nothing about its name (POSIX). In each directory, some prefix of the unsynced changes survives a power loss.
A rename is atomic: either the old or the new file exists at every moment.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from lab.simulation.engine.disk.content import VirtualFile, read_content
from lab.simulation.engine.scheduler import RandomStream
from quorate.common.disk import (
    Allocate,
    Done,
    File,
    MakeFolder,
    Operation,
    Piece,
    Remove,
    Rename,
    Sync,
    Truncate,
    Write,
)
from quorate.errors import LocalProtocolError, StorageError

NO_SPACE: Final = "no space left on device"
IO_ERROR: Final = "input/output error"
_MISSING: Final = "no such file or directory"
_NO_FOLDER: Final = "not a directory"
_FOLDER_SIZE: Final = 4096
_FREE_SPACE: Final = 1 << 40
_ZEROS_MAX: Final = 1 << 20

_CREATE: Final = 0
_REMOVE: Final = 1
_RENAME: Final = 2


class _JournalEntry:
    """A change to one directory, or to two for a rename across directories."""

    def __init__(self, kind: int, path: str, target: str, file: VirtualFile) -> None:
        self.kind = kind
        self.path = path
        self.target = target
        self.file = file
        self.folders = (_parent(path), _parent(target)) if target else (_parent(path),)

    def apply(self, names: dict[str, VirtualFile]) -> None:
        if self.kind == _CREATE:
            names[self.path] = self.file
        else:
            names.pop(self.path, None)
            if self.kind == _RENAME:
                names[self.target] = self.file

    @property
    def crosses_folders(self) -> bool:
        return self.folders[0] != self.folders[-1]


class BitFlip(NamedTuple):
    """A bit flip in a file."""

    path: str
    file: VirtualFile
    offset: int
    bit: int
    value: int
    """The byte after the flip."""

    def __str__(self) -> str:
        return f"{self.path}: bit {self.bit} of byte {self.offset}"


class VirtualFiles:
    """A virtual file system. Its methods raise StorageError.

    Paths are relative and separated by ``/``. Error messages prefix them with ``root``.
    """

    def __init__(self, stream: RandomStream, root: str = "") -> None:
        self.root = root
        self.full = False
        """If True, every write fails after a random part of it is written."""
        self.syncs_to_fail = 0
        """The number of upcoming syncs that fail."""
        self.reads_to_fail = 0
        """The number of upcoming reads that fail."""
        self.reads_failed = 0
        self.now_ms = 0
        """The modification time for changed files. The disk sets it."""
        self.files: dict[str, VirtualFile] = {}
        self.folders: dict[str, None] = {"": None}
        self.changes = 0
        """A counter that increases whenever the durable state may have changed."""
        self._durable: dict[str, VirtualFile] = {}
        self._unsynced_folders: dict[str, None] = {}
        """The directories that a power loss may remove."""
        self._journal: list[_JournalEntry] = []
        self._stream = stream

    def error(self, path: str, reason: str) -> StorageError:
        return StorageError(f"{'/'.join(filter(None, (self.root, path)))}: {reason}")

    # ---- operations

    def execute(self, operation: Operation) -> None:
        if isinstance(operation, Write):
            pieces = operation.data
            self._write(operation.path, operation.offset, pieces[0] if len(pieces) == 1 else b"".join(pieces))
        elif isinstance(operation, Sync):
            if self.syncs_to_fail > 0:
                self.syncs_to_fail -= 1
                self._sync_failed(operation.path)
                raise self.error(operation.path, IO_ERROR)
            self.sync(operation.path)
        elif isinstance(operation, Allocate):
            # On a full disk this creates a hole, as in a real file.
            self.get_or_create(operation.path).extend(operation.size)
        elif isinstance(operation, Truncate):
            self.file(operation.path).resize(operation.size)
        elif isinstance(operation, Rename):
            self.rename(operation.source, operation.target)
        elif isinstance(operation, MakeFolder):
            if operation.path in self.files:
                raise self.error(operation.path, "file exists")
            self._check_parent(operation.path)
            self.make_folder(operation.path, durable=False)
        elif isinstance(operation, Remove):
            self.remove(operation.path)
        if isinstance(operation, Allocate | Truncate):
            self.file(operation.path).modified_ms = self.now_ms

    def read_error(self, path: str) -> StorageError | None:
        """Return the error of the next read, or None if it succeeds."""
        if self.reads_to_fail == 0:
            return None
        self.reads_to_fail -= 1
        self.reads_failed += 1
        return self.error(path, IO_ERROR)

    def execute_partially(self, operation: Operation) -> None:
        """Execute the operation completely or not at all. A write is executed up to a random byte."""
        if isinstance(operation, Write):
            data = b"".join(operation.data)
            self._write(operation.path, operation.offset, data[: self._stream.between(0, len(data))])
        elif self._stream.chance(0.5):
            self.execute(operation)

    def _write(self, path: str, offset: int, data: Piece) -> None:
        file = self.get_or_create(path)
        file.modified_ms = self.now_ms
        if self.full and data:
            file.write(offset, data[: self._stream.between(0, max(len(data) - 1, 0))])
            raise self.error(path, NO_SPACE)
        file.write(offset, data)

    # ---- file system calls

    def exists(self, path: str) -> bool:
        return path in self.files or path in self.folders

    def file(self, path: str) -> VirtualFile:
        file = self.files.get(path)
        if file is None:
            raise self.error(path, "is a directory" if path in self.folders else self._missing_reason(path))
        return file

    def _missing_reason(self, path: str) -> str:
        parent = _parent(path)
        while parent not in self.folders:
            if parent in self.files:
                return _NO_FOLDER
            parent = _parent(parent)
        return _MISSING

    def check_path(self, path: str) -> None:
        """Raise StorageError if the path leads through a file. This is an error even where a missing file is not."""
        if self._missing_reason(path) == _NO_FOLDER:
            raise self.error(path, _NO_FOLDER)

    def get_or_create(self, path: str) -> VirtualFile:
        """Return the file, and create it if it does not exist."""
        file = self.files.get(path)
        if file is None:
            if path in self.folders:
                raise self.error(path, "is a directory")
            self._check_parent(path)
            file = self.files[path] = VirtualFile()
            self._journal.append(_JournalEntry(_CREATE, path, "", file))
        return file

    def remove(self, path: str) -> None:
        if path in self.folders:
            raise self.error(path, "is a directory")
        self.check_path(path)
        file = self.files.pop(path, None)
        if file is not None:
            self._journal.append(_JournalEntry(_REMOVE, path, "", file))

    def rename(self, source: str, target: str) -> None:
        if source in self.folders:
            self._rename_folder(source, target)
            return
        self._check_parent(source)
        self._check_parent(target, source)
        file = self.file(source)
        if target in self.folders:
            raise self.error(source, "directory not empty" if source.startswith(f"{target}/") else "is a directory")
        if source != target:
            entry = _JournalEntry(_RENAME, source, target, file)
            entry.apply(self.files)
            self._journal.append(entry)

    def _rename_folder(self, source: str, target: str) -> None:
        """Rename a directory, durably at once. A real disk could only bring back a directory that was abandoned."""
        if self.exists(target):
            raise self.error(source, "file exists")
        self._check_parent(target, source)
        if target.startswith(f"{source}/"):
            raise self.error(source, "invalid argument")

        def renamed(path: str) -> str:
            return target + path[len(source) :] if path == source or path.startswith(f"{source}/") else path

        self.files = {renamed(path): file for path, file in self.files.items()}
        self.folders = {renamed(path): None for path in self.folders}
        self._unsynced_folders = {renamed(path): None for path in self._unsynced_folders}
        self._durable = {renamed(path): file for path, file in self._durable.items()}
        self._journal = [
            _JournalEntry(entry.kind, renamed(entry.path), entry.target and renamed(entry.target), entry.file)
            for entry in self._journal
        ]
        self.changes += 1

    def discard(self, path: str) -> None:
        """Remove a file, or a directory with its contents."""
        if path not in self.folders:
            self.remove(path)
            return
        below = f"{path}/"
        for name in [name for name in self.files if name.startswith(below)]:
            del self.files[name]
        self._forget_folder(path)

    def _forget_folder(self, path: str) -> None:
        below = f"{path}/"
        self._durable = {name: file for name, file in self._durable.items() if not name.startswith(below)}
        self._journal = [entry for entry in self._journal if not entry.path.startswith(below)]
        for folder in [name for name in self.folders if name == path or name.startswith(below)]:
            del self.folders[folder]
            self._unsynced_folders.pop(folder, None)
        self.changes += 1

    def sync(self, path: str) -> None:
        file = self.files.get(path)
        if file is not None:
            file.sync()
        elif path in self.folders:
            self._sync_folder(path)
        else:
            raise self.error(path, self._missing_reason(path))
        self.changes += 1

    def _sync_folder(self, folder: str) -> None:
        self._unsynced_folders = {path: None for path in self._unsynced_folders if _parent(path) != folder}
        # A rename across directories becomes durable in both at once, together with all earlier changes.
        whole = 0
        for index, entry in enumerate(self._journal):
            if entry.crosses_folders and folder in entry.folders:
                whole = index + 1
        rest: list[_JournalEntry] = []
        for index, entry in enumerate(self._journal):
            if index < whole or folder in entry.folders:
                entry.apply(self._durable)
            else:
                rest.append(entry)
        self._journal = rest

    def free_bytes(self) -> int:
        """Return a large constant. A process detects a full disk only when it writes."""
        return _FREE_SPACE

    def make_folder(self, folder: str, durable: bool = True) -> None:
        """Create a directory and its parents. Unless ``durable``, each becomes durable when its parent is synced."""
        path = ""
        for part in folder.split("/"):
            path = f"{path}/{part}" if path else part
            if path in self.files:
                raise self.error(path, "it is a file, not a folder")
            if path not in self.folders:
                if self.full:
                    raise self.error(path, NO_SPACE)
                self.folders[path] = None
                if not durable:
                    self._unsynced_folders[path] = None
                self.changes += 1

    def list(self, folder: str) -> list[str]:
        if folder in self.files:
            raise self.error(folder, _NO_FOLDER)
        self.check_path(folder)
        return names_in(folder, self.files, self.folders)

    def size(self, path: str) -> int:
        return _FOLDER_SIZE if path in self.folders else self.file(path).size

    def _check_parent(self, path: str, reported: str = "") -> None:
        """Raise StorageError unless the parent directory exists. The error names ``reported``, or else ``path``."""
        if _parent(path) not in self.folders:
            raise self.error(reported or path, self._missing_reason(path))

    # ---- faults

    def _sync_failed(self, path: str) -> None:
        """Simulate a failed sync: some of the file's changes are lost, and the others stay unsynced."""
        file = self.files.get(path)
        if file is not None:
            file.lose_unsynced(self._stream, power_lost=False)

    def lose_power(self) -> None:
        """Lose a random part of all unsynced changes. Processes that use the files must have ended already."""
        stream = self._stream
        if any(entry.crosses_folders for entry in self._journal):
            groups = [self._journal]
        else:
            by_folder: dict[str, list[_JournalEntry]] = {}
            for entry in self._journal:
                by_folder.setdefault(entry.folders[0], []).append(entry)
            groups = [*by_folder.values()]
        for group in groups:
            mode = stream.between(0, 2)
            count = 0 if mode == 0 else len(group) if mode == 1 else stream.between(0, len(group))
            for entry in group[:count]:
                entry.apply(self._durable)
        self._journal = []
        for folder in [*self._unsynced_folders]:
            if folder in self._unsynced_folders and stream.chance(0.5):
                self._forget_folder(folder)
        self._unsynced_folders = {}
        self.files = dict(self._durable)
        for file in self.files.values():
            file.lose_unsynced(stream, power_lost=True)
        self.changes += 1

    def wipe(self) -> None:
        self.files = {}
        self.folders = {"": None}
        self._durable = {}
        self._unsynced_folders = {}
        self._journal = []
        self.changes += 1

    def flip_bit(self, stream: RandomStream, path: str) -> BitFlip | None:
        """Flip a random bit of the file. Return None if the file is empty."""
        file = self.files[path]
        if file.size == 0:
            return None
        zeros = min(file.size - len(file.data), _ZEROS_MAX)
        if not file.data or (zeros and stream.chance(0.25)):
            # Prefer a position shortly after the data, where the next write goes.
            offset = len(file.data) + stream.log_uniform(1, zeros) - 1
            file.data += bytes(offset + 1 - len(file.data))
        else:
            offset = stream.between(0, len(file.data) - 1)
        bit = stream.between(0, 7)
        file.data[offset] ^= 1 << bit
        self.changes += 1
        return BitFlip(path, file, offset, bit, file.data[offset])

    def undo_flip(self, flip: BitFlip) -> None:
        """Undo a flip, unless the file is gone or the byte has changed since (for example by a power loss)."""
        data = flip.file.data
        if self.files.get(flip.path) is flip.file and flip.offset < len(data) and data[flip.offset] == flip.value:
            data[flip.offset] ^= 1 << flip.bit
            self.changes += 1

    def durable(self) -> DurableView:
        return DurableView(self, dict(self._durable), dict(self.folders))


class DurableView:
    """A read-only ``Disk`` with the state that is certain to survive a power loss.

    It is valid until the underlying files change.
    """

    def __init__(self, files: VirtualFiles, names: dict[str, VirtualFile], folders: dict[str, None]) -> None:
        self._error = files.error
        self._files = names
        self._folders = folders
        self._read: dict[str, tuple[bytearray, int]] = {}

    def list(self, folder: str) -> list[str]:
        return names_in(folder, self._files, self._folders)

    def exists(self, path: str) -> bool:
        return path in self._files or path in self._folders

    def size(self, path: str) -> int:
        return _FOLDER_SIZE if path in self._folders else self._content(path)[1]

    def read(self, path: str, offset: int = 0, length: int = -1) -> bytes:
        data, size = self._content(path)
        return read_content(data, size, offset, length)

    def _content(self, path: str) -> tuple[bytearray, int]:
        content = self._read.get(path)
        if content is None:
            file = self._files.get(path)
            if file is None:
                raise self._error(path, "is a directory" if path in self._folders else _MISSING)
            content = self._read[path] = file.durable()
        return content

    def free_bytes(self) -> int:
        return _FREE_SPACE

    def total_bytes(self) -> int:
        return _FREE_SPACE

    def make_folder(self, folder: str) -> None:
        """Create the directory in this view only."""
        path = ""
        for part in folder.split("/"):
            path = f"{path}/{part}" if path else part
            self._folders[path] = None

    def file(self, path: str) -> File:
        raise LocalProtocolError("a durable view does not support asynchronous reads")

    def submit(self, operations: Sequence[Operation], done: Done) -> None:
        raise LocalProtocolError("a durable view is read-only")


def names_in(folder: str, files: dict[str, VirtualFile], folders: dict[str, None]) -> list[str]:
    prefix = f"{folder}/" if folder else ""
    start = len(prefix)
    paths = [path for path in (*files, *folders) if path and path.startswith(prefix)]
    return sorted([path[start:] for path in paths if "/" not in path[start:]])


def _parent(path: str) -> str:
    return path.rpartition("/")[0]
