"""Counts and delays the flushes of child processes by preloading slowsync.c."""

import mmap
import os
import struct
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

SOURCE = Path(__file__).with_name("slowsync.c")
_BOTH = struct.Struct("=QQ")


class SlowSync:
    """Builds the library in ``folder``, which it makes accessible to all users. Each name has its own counter."""

    def __init__(self, folder: Path) -> None:
        folder.chmod(0o755)
        self.folder = folder
        self.library = folder / "slowsync.so"
        subprocess.run(
            ["gcc", "-std=gnu23", "-O2", "-Wall", "-shared", "-fPIC", "-o", str(self.library), str(SOURCE), "-ldl"],
            check=True,
        )
        self._shared: dict[str, mmap.mmap] = {}

    def environment(self, name: str) -> dict[str, str]:
        path = self.folder / f"{name}.flushes"
        if name not in self._shared:
            path.write_bytes(bytes(_BOTH.size))
            path.chmod(0o666)
            with open(path, "r+b") as file:
                self._shared[name] = mmap.mmap(file.fileno(), _BOTH.size)
        return {"LD_PRELOAD": str(self.library), "SLOWSYNC": str(path)}

    @contextmanager
    def inherited(self, name: str) -> Iterator[None]:
        """Preload the library into the processes that start inside this block."""
        added = self.environment(name)
        before = {key: os.environ.get(key) for key in added}
        os.environ.update(added)
        try:
            yield
        finally:
            for key, value in before.items():
                if value is None:
                    del os.environ[key]
                else:
                    os.environ[key] = value

    def count(self, name: str) -> int:
        return int(_BOTH.unpack_from(self._shared[name])[0])

    def slow_down(self, ms: float) -> None:
        for shared in self._shared.values():
            shared[8:16] = struct.pack("=Q", int(ms * 1000))

    def close(self) -> None:
        for shared in self._shared.values():
            shared.close()
        self._shared.clear()
