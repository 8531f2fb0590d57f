"""File damage for the corruption matrix: the operations that a test applies to
a stopped node.

Each operation asserts that it changed something, so that a cell cannot pass because it missed its target.
"""

import os
import shutil
import subprocess
from pathlib import Path


def flip_bit(path: Path, offset: int, bit: int = 0) -> None:
    """Invert one bit (0 is the least significant) of the byte at ``offset``. A negative offset counts from the end."""
    size = path.stat().st_size
    assert -size <= offset < size, f"{path} has {size} bytes, so it has no offset {offset}"
    with path.open("r+b") as file:
        file.seek(offset % size)
        (byte,) = file.read(1)
        file.seek(offset % size)
        file.write(bytes([byte ^ 1 << bit]))


def zero(path: Path, offset: int, length: int) -> None:
    """Overwrite ``length`` bytes at ``offset`` with zeros, as a lost sector or a lost write does."""
    with path.open("r+b") as file:
        file.seek(offset)
        before = file.read(length)
        assert before.strip(b"\0"), f"{path} has only zeros in the {length} bytes at offset {offset}"
        file.seek(offset)
        file.write(bytes(len(before)))


def truncate(path: Path, length: int) -> None:
    """Cut the file to ``length`` bytes."""
    size = path.stat().st_size
    assert 0 <= length < size, f"{path} has {size} bytes, so it cannot be cut to {length}"
    os.truncate(path, length)


def delete(path: Path) -> None:
    """Remove a file or a whole folder, which must exist."""
    if path.is_dir():
        shutil.rmtree(path)
    else:
        path.unlink()


def copy(source: Path, target: Path) -> None:
    """Copy a file or a folder to ``target``, which must not exist. Preallocated files stay sparse."""
    assert not target.exists(), f"{target} exists"
    target.parent.mkdir(parents=True, exist_ok=True)
    subprocess.run(["cp", "-a", "--sparse=always", str(source), str(target)], check=True)


def swap_in(old: Path, path: Path) -> None:
    """Replace the file or folder at ``path`` with a copy of ``old``, an earlier version of it."""
    assert old.is_dir() or old.read_bytes() != path.read_bytes(), f"{old} and {path} are the same"
    delete(path)
    copy(old, path)
