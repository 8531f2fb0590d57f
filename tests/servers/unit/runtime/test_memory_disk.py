"""The disk of ``quorate consul agent -dev``."""

from types import SimpleNamespace
from typing import Any

from quorate.common.disk import Write
from quorate.errors import StorageError
from quorate.runtime.disk.memory_disk import MemoryVolume


def test_a_closed_disk_does_not_change_the_files_of_its_successor() -> None:
    """A stopped Zab member may be between two steps of a write when the next member recovers."""
    loop: Any = SimpleNamespace(call_soon=lambda done, error: done(error))
    volume = MemoryVolume(loop)
    errors: list[StorageError | None] = []
    old = volume.open("data")
    old.submit([Write("log", 0, [b"kept"])], errors.append)
    old.close()
    old.submit([Write("log", 0, [b"late"])], errors.append)
    assert volume.open("data").read("log") == b"kept"
    assert [error is None for error in errors] == [True, False]
