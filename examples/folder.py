"""An example of a custom participant: files in a directory that are written and deleted atomically.

The same transaction can also include databases:

    Folder.create("/var/reports")            # once
    reports = Folder("reports", "/var/reports")
    with Coordinator("127.0.0.1:7002", [orders, reports]) as coordinator, coordinator.transaction() as tx:
        tx.enlist(orders).execute("insert into orders …")
        tx.enlist(reports).write("2026/7.json", b"…")

A branch stages its writes in ``.quorate/staged/<branch>`` until it commits. Its state is one file,
``.quorate/states/<branch>``, which is replaced atomically and never modified in place:

    (none) ──link──▶ prepared ──rename──▶ committing ──rename──▶ committed
       └────link──────▶ aborted ◀──rename──┘

- Prepare makes the staged files durable, and then creates the state file as a hard link, which fails if the file
  exists. A fence creates the same link with the state ``aborted``. The first link wins, across processes and without a
  lock.
- The state ``committing`` is irrevocable: the next process that finds it applies the remaining changes. A crash between
  the renames therefore never leaves a partial commit, although readers can see some files before others.
- A process applies changes under a lock, and completes unfinished commits first, so that old changes never overwrite
  newer ones.
- Files are not locked. If two transactions write the same file, the last commit wins.

The directory must be on one local file system with POSIX semantics for rename, link and fsync.
"""

import fcntl
import json
import os
import shutil
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path, PurePosixPath
from typing import Any

from quorate.errors import UsageError
from quorate.transactions import (
    Branch,
    ConnectionBrokenError,
    Outcome,
    Participant,
    ParticipantError,
    Prepared,
    UnknownBranchError,
    Vote,
    VotedNoError,
)
from quorate.transactions.gtid import check_name, parse

PREPARED, COMMITTING, COMMITTED, ABORTED = "prepared", "committing", "committed", "aborted"
_OUTCOMES = {
    PREPARED: Outcome.PREPARED,
    COMMITTING: Outcome.COMMITTED,
    COMMITTED: Outcome.COMMITTED,
    ABORTED: Outcome.ABORTED,
}
_METADATA = ".quorate"


class Files:
    """The file changes of one transaction. They are not visible to others before the commit."""

    def __init__(self, folder: Path, staged: Path) -> None:
        self._folder = folder
        self.staged = staged
        self.changes: dict[str, str | None] = {}
        """The name of the staged file for each path, or None to delete the path."""
        self._count = 0

    def write(self, path: str, data: bytes) -> None:
        """Write a file. ``path`` is relative to the directory. Raise UsageError if it is invalid."""
        path = _checked(path)
        self._count += 1
        name = str(self._count)
        (self.staged / name).write_bytes(data)
        self.changes[path] = name

    def delete(self, path: str) -> None:
        self.changes[_checked(path)] = None

    def read(self, path: str) -> bytes | None:
        """Return a file's content, including this transaction's changes, or None if it does not exist."""
        path = _checked(path)
        name = self.changes.get(path, "")
        if name is None:
            return None
        try:
            return (self.staged / name if name else self._folder / path).read_bytes()
        except FileNotFoundError:
            return None


def _checked(path: str) -> str:
    parts = PurePosixPath(path).parts
    if not parts or path.startswith("/") or ".." in parts or parts[0] == _METADATA or "\0" in path:
        raise UsageError(f"{path!r} is not a valid file path inside the folder")
    return "/".join(parts)


class Folder(Participant):
    blocks = True
    """The methods block on disk I/O, so a coordinator that has concurrent work calls them in threads."""

    def __init__(self, name: str, path: str | Path) -> None:
        self.name = check_name(name)
        self.path = Path(path)
        self.states = self.path / _METADATA / "states"
        self.staged = self.path / _METADATA / "staged"
        self._works: dict[str, Files] = {}
        self._lock = threading.Lock()

    @staticmethod
    def create(path: str | Path) -> None:
        """Initialize a directory. Call this once.

        An uninitialized directory is rejected, because it may be the mount point of a disk that is not mounted.
        """
        for folder in (Path(path) / _METADATA / "states", Path(path) / _METADATA / "staged"):
            folder.mkdir(parents=True, exist_ok=True)
        for created in (Path(path) / _METADATA, Path(path), Path(path).parent):
            _sync(created)

    # ---- first phase

    def begin(self, branch: Branch) -> Files:
        staged = self.staged / _name(branch)
        try:
            staged.mkdir()
        except FileNotFoundError:
            raise UsageError(f"{self.name}: {self.path} is not set up (Folder.create), or not mounted") from None
        work = Files(self.path, staged)
        with self._lock:
            self._works[_name(branch)] = work
        return work

    def prepare(self, branch: Branch) -> Vote:
        work = self._work(branch)
        if not work.changes:
            self._clear(branch)
            return Vote.READ_ONLY
        self._publish(branch, work, PREPARED)
        return Vote.YES

    def commit_one_phase(self, branch: Branch) -> None:
        work = self._work(branch)
        if work.changes:
            self._publish(branch, work, COMMITTING)
            try:
                _sync(self.states)
                with self._locked():
                    pass
            except OSError as error:
                raise ConnectionBrokenError(f"the branch is committed, but not applied yet: {error}") from error
        self._clear(branch)

    def _work(self, branch: Branch) -> Files:
        with self._lock:
            work = self._works.get(_name(branch))
        if work is None:
            raise VotedNoError("the branch is not active in this process")
        return work

    def _publish(self, branch: Branch, work: Files, state: str) -> None:
        """Make the staged files durable, and set the branch's state. Raise VotedNoError if it already has one."""
        for path, name in work.changes.items():
            target = self.path / path
            if target.is_dir() or any(folder.is_file() for folder in target.parents):
                raise VotedNoError(f"{path} cannot be a file: it is a folder, or one of its parents is a file")
            if name is not None:
                _sync(work.staged / name)
        changes = [[name, path] for path, name in work.changes.items()]
        self._write(work.staged / "state", state, changes)
        _sync(work.staged)
        _sync(self.staged)
        if not self._link(work.staged / "state", branch):
            raise VotedNoError("another process has fenced the branch")
        if state == PREPARED:
            _sync(self.states)

    # ---- second phase and recovery

    def commit(self, branch: Branch) -> None:
        with self._locked():
            record = self._read(_name(branch))
            if record is None or record[0] == ABORTED:
                raise UnknownBranchError("there is no such branch")
            if record[0] == PREPARED:
                self._replace(_name(branch), COMMITTING, record[1])
                self._apply(_name(branch), record[1])
        self._clear(branch)

    def rollback(self, branch: Branch) -> None:
        self._abort_if_no_state(branch)
        with self._locked():
            record = self._read(_name(branch))
            if record is not None and record[0] == COMMITTED:
                raise UnknownBranchError("the branch is committed")
            if record is not None and record[0] == PREPARED:
                self._replace(_name(branch), ABORTED, [])
        self._clear(branch)

    def fence(self, branch: Branch) -> None:
        self._abort_if_no_state(branch)

    def outcome(self, branch: Branch) -> Outcome:
        record = self._read(_name(branch))
        if record is not None:
            if record[0] == COMMITTING:
                # A caller that receives COMMITTED must be able to read the changes.
                with self._locked():
                    pass
            return _OUTCOMES[record[0]]
        if (self.staged / _name(branch)).exists():
            # The branch may still be active in some process.
            return Outcome.UNKNOWN
        record = self._read(_name(branch))
        return Outcome.ABORTED if record is None else _OUTCOMES[record[0]]

    def recover(self) -> Sequence[Prepared]:
        listed = []
        with self._locked():
            for name in self._names():
                record = self._read(name)
                if record is None or record[0] != PREPARED:
                    continue
                text, _, participant = name.rpartition("@")
                gtid = parse(text)
                branch = Branch(gtid, self.name) if gtid is not None and participant == self.name else None
                listed.append(Prepared(name, branch, max(0.0, time.time() - (self.states / name).stat().st_mtime)))
        return listed

    def tidy(self, before: float, space: str) -> None:
        """Delete the finished and the abandoned branches of ``space`` whose deadline is earlier than ``before``."""
        for name in {*self._names(), *os.listdir(self.staged)}:
            gtid = parse(name.rpartition("@")[0])
            if gtid is None or gtid.space != space or gtid.deadline >= before:
                continue
            record = self._read(name)
            if record is None:
                # Fence the branch, so that a process that is still working on it cannot prepare it.
                self._abort_if_no_state(Branch(gtid, name.rpartition("@")[2]))
                shutil.rmtree(self.staged / name, ignore_errors=True)
            elif record[0] in (COMMITTED, ABORTED):
                shutil.rmtree(self.staged / name, ignore_errors=True)
                (self.states / name).unlink(missing_ok=True)

    def let_go(self, branch: Branch) -> None:
        with self._lock:
            self._works.pop(_name(branch), None)

    # ---- state files

    def _names(self) -> list[str]:
        """Return the names of all branches that have a state.

        Raises:
            ParticipantError: The directory is unavailable. This must not be reported as an empty list.
        """
        try:
            return sorted(name for name in os.listdir(self.states) if not name.startswith("."))
        except FileNotFoundError:
            raise ParticipantError(f"{self.path} is not set up, or not mounted") from None

    def _read(self, name: str) -> tuple[str, list[Any]] | None:
        try:
            record = json.loads((self.states / name).read_text())
        except FileNotFoundError:
            if not self.states.is_dir():
                raise ParticipantError(f"{self.path} is not set up, or not mounted") from None
            return None
        return record["state"], record["changes"]

    def _write(self, path: Path, state: str, changes: list[Any]) -> None:
        path.write_text(json.dumps({"state": state, "changes": changes}))
        _sync(path)

    def _link(self, written: Path, branch: Branch) -> bool:
        """Create the branch's state file. Return False if it already exists."""
        try:
            os.link(written, self.states / _name(branch))
        except FileExistsError:
            return False
        return True

    def _replace(self, name: str, state: str, changes: list[Any]) -> None:
        new = self.states / f".{name}"
        self._write(new, state, changes)
        os.replace(new, self.states / name)
        _sync(self.states)

    def _abort_if_no_state(self, branch: Branch) -> None:
        if self._read(_name(branch)) is not None:
            return
        tombstone = self.states / f".{_name(branch)}.{os.getpid()}.{threading.get_ident()}"
        self._write(tombstone, ABORTED, [])
        try:
            self._link(tombstone, branch)
        finally:
            tombstone.unlink()
        _sync(self.states)

    @contextmanager
    def _locked(self) -> Iterator[None]:
        """Hold the exclusive lock that all processes share, and complete unfinished commits first."""
        names = self._names()
        descriptor = os.open(self.states, os.O_RDONLY)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX)
            for name in names:
                record = self._read(name)
                if record is not None and record[0] == COMMITTING:
                    self._apply(name, record[1])
            yield
        finally:
            os.close(descriptor)

    def _apply(self, name: str, changes: list[Any]) -> None:
        """Apply the changes of a committing branch. This is idempotent, so it can resume after a crash."""
        touched = set()
        for staged, path in changes:
            target = self.path / path
            if staged is None:
                target.unlink(missing_ok=True)
            else:
                target.parent.mkdir(parents=True, exist_ok=True)
                # A missing staged file was already moved by an earlier attempt.
                with suppress(FileNotFoundError):
                    os.replace(self.staged / name / staged, target)
            touched |= {folder for folder in target.parents if folder.is_relative_to(self.path)}
        for folder in touched:
            if folder.is_dir():
                _sync(folder)
        self._replace(name, COMMITTED, [])
        shutil.rmtree(self.staged / name, ignore_errors=True)

    def _clear(self, branch: Branch) -> None:
        self.let_go(branch)
        shutil.rmtree(self.staged / _name(branch), ignore_errors=True)


def _name(branch: Branch) -> str:
    return f"{branch.gtid.text}@{branch.participant}"


def _sync(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
