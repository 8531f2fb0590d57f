"""The private folder of one process, which it knows as ``$SCRATCH``."""

import shutil
import tempfile
from contextlib import suppress
from pathlib import Path

from quorate.runtime.process import syscalls


class Scratch:
    """A temporary folder whose files can be saved and restored. Close it after use."""

    def __init__(self) -> None:
        plain = syscalls.socket_folder_parent()  # Commands use $SCRATCH without quotes, and for their sockets.
        self._parent = tempfile.TemporaryDirectory(prefix="quorate-explore-", dir=plain, ignore_cleanup_errors=True)
        self.path, self._saved = Path(self._parent.name, "s"), Path(self._parent.name, "saved")
        self.path.mkdir()
        self._saved_versions: dict[Path, int] = {}

    @property
    def has_changed(self) -> bool:
        """Whether a file has been written, added or deleted since ``save``."""
        return self._versions() != self._saved_versions

    def _versions(self) -> dict[Path, int]:
        versions = {}
        for path in self.path.rglob("*"):
            with suppress(FileNotFoundError):
                versions[path] = path.lstat().st_mtime_ns
        return versions

    def save(self) -> None:
        self._saved_versions = self._versions()
        _replace(self._saved, self.path)

    def restore(self) -> None:
        _replace(self.path, self._saved)

    def close(self) -> None:
        self._parent.cleanup()


def _replace(target: Path, source: Path) -> None:
    shutil.rmtree(target, ignore_errors=True)
    # The other files are still copied if one is a socket, or if a running process has just deleted it.
    with suppress(shutil.Error):
        shutil.copytree(source, target, symlinks=True, dirs_exist_ok=True)
