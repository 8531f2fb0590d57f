"""Starts a process with a clock that is ahead or runs faster, through the system's libfaketime."""

import glob
import os
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from quorate.runtime.process.syscalls import read_procfs, unlink_shared_memory

MISSING: Final = "libfaketime was not found (apt install libfaketime, or name its file in QUORATE_LIBFAKETIME)"
_FOLDERS: Final = ("/usr/lib/*", "/usr/lib", "/usr/lib64", "/usr/local/lib", f"{glob.escape(sys.prefix)}/lib")


def find_library() -> Path | None:
    """Return the thread-safe variant of libfaketime, if it is installed."""
    candidates = [os.environ.get("QUORATE_LIBFAKETIME", "")]
    for folder in _FOLDERS:
        candidates += sorted(glob.glob(f"{folder}/faketime/libfaketimeMT.so.1"))
    return next((Path(name) for name in candidates if os.path.isfile(name)), None)


def variables(library: Path, seconds: int, speed: int = 1) -> dict[str, str]:
    """Return the environment variables with which a program's wall clock is ``seconds`` ahead.

    With a ``speed`` above 1, all of its clocks also run that many times as fast, and its sleeps are shorter.
    """
    return {
        "LD_PRELOAD": f"{library} {os.environ.get('LD_PRELOAD', '')}".strip(),
        "FAKETIME": f"+{seconds}" if speed == 1 else f"+{seconds} x{speed}",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1" if speed == 1 else "0",
        "FAKETIME_FORCE_MONOTONIC_FIX": "0",  # With "1", the timed waits of a JVM would return at once.
        "NO_FAKE_STAT": "1",
        "FAKE_UTIME": "0",  # Keep file times real, because a gunicorn worker reports its heartbeat through one.
    }


def has_librdkafka(pids: Iterable[int]) -> bool:
    return any("rdkafka" in read_procfs(f"{pid}/maps") for pid in pids)


class FakeClock:
    """Patched copies of libfaketime in ``folder``, which do not affect timed waits.

    libfaketime has no setting that keeps it from replacing a function. So each copy exports the unwanted replacements
    under other names.
    """

    def __init__(self, library: Path, folder: Path) -> None:
        self._original = library
        self._usual, self._for_librdkafka = folder / "usual.so", folder / "for-librdkafka.so"
        # Do not fake clock_nanosleep, because Python's time.sleep passes it a monotonic deadline that must not change.
        usual = _without(library.read_bytes(), b"clock_nanosleep")
        self._usual.write_bytes(usual)
        # Do not fake these two functions for librdkafka. It uses them to compute deadlines for C11's cnd_timedwait,
        # which waits on the real clock.
        self._for_librdkafka.write_bytes(_without(_without(usual, b"gettimeofday"), b"timespec_get"))

    def variables(self, pids: Iterable[int], seconds: int, speed: int = 1) -> dict[str, str]:
        """Return the environment variables that change the clock when the program running as ``pids`` is restarted.

        A program with librdkafka keeps the usual speed, because the library's timed waits would never end.
        """
        if has_librdkafka(pids):
            return variables(self._for_librdkafka, seconds)
        return variables(self._usual if speed == 1 else self._original, seconds, speed)


def _without(library: bytes, function: bytes) -> bytes:
    """Return the library with an exported function renamed.

    Only the first letter changes, because other symbols may share the end of the name in the string table.
    """
    return library.replace(function + b"\0", function.capitalize() + b"\0", 1)


def remove_remains(pid: int) -> None:
    """Delete the shared memory that libfaketime creates in the first process of a tree. It remains after a kill."""
    for name in (f"faketime_shm_{pid}", f"sem.faketime_sem_{pid}"):
        unlink_shared_memory(name)
