"""Optional system calls, detected once at import, and the fallback for each.

A call can be missing because Python was built against an old C library (conda-forge's has no ``os.RWF_NOWAIT`` and no
``os.memfd_create``), because the kernel is old, or because a sandbox forbids it. No other module may use these calls
directly. ``runtime.process.platform_check`` checks the calls that have no fallback.
"""

import contextlib
import ctypes
import errno
import os
import sys
from collections.abc import Callable, Iterator
from typing import Final

_PR_SET_PDEATHSIG: Final = 1
_AIO_NUMBERS: Final = {"x86_64": (206, 207, 208, 209), "aarch64": (0, 1, 4, 2), "riscv64": (0, 1, 4, 2)}


def _works(probe: Callable[[], object]) -> bool:
    """Return whether Python and the kernel support the call in ``probe``. EBADF shows that the kernel does."""
    try:
        probe()
    except (AttributeError, NotImplementedError):
        return False
    except OSError as error:
        return error.errno == errno.EBADF
    return True


def _aio_numbers() -> tuple[int, int, int, int] | None:
    numbers = _AIO_NUMBERS.get(os.uname().machine)
    if numbers is None or sys.platform != "linux" or sys.byteorder != "little" or sys.maxsize < 1 << 32:
        return None
    # A kernel that has the call rejects a context for zero events with EINVAL.
    _LIBC.syscall(ctypes.c_long(numbers[0]), ctypes.c_long(0), ctypes.byref(ctypes.c_ulong(0)))
    return numbers if ctypes.get_errno() == errno.EINVAL else None


_LIBC: Final = ctypes.CDLL(None, use_errno=True)
_NOWAIT: Final = _works(lambda: os.preadv(-1, [bytearray(1)], 0, os.RWF_NOWAIT))
_SENDFILE: Final = _works(lambda: os.sendfile(-1, -1, 0, 1))
_MEMFD: Final = _works(lambda: os.close(os.memfd_create("probe", os.MFD_CLOEXEC)))
_MALLOPT: Final = getattr(_LIBC, "mallopt", None)
_PRCTL: Final = getattr(_LIBC, "prctl", None)
AIO: Final = _aio_numbers()
"""The numbers of io_setup, io_destroy, io_getevents and io_submit, or None if threads must sync files instead."""


def missing() -> list[str]:
    """Return the names of the calls whose fallbacks are in use."""
    found = {
        "RWF_NOWAIT": _NOWAIT,
        "sendfile": _SENDFILE,
        "memfd_create": _MEMFD,
        "io_submit": AIO,
        "mallopt": _MALLOPT,
        "prctl": _PRCTL,
    }
    return [name for name, present in found.items() if not present]


def read_cached(fd: int, buffer: memoryview | bytearray, offset: int) -> int:
    """Read from the page cache without waiting for the drive.

    Returns the number of bytes, or -1 if they are not cached or the system cannot report that. A thread must read them
    then.
    """
    try:
        return os.preadv(fd, [buffer], offset, os.RWF_NOWAIT) if _NOWAIT else -1
    except OSError:
        return -1


def send_file(socket: int, fd: int, offset: int, length: int) -> int:
    """Send part of a file without a copy. Returns the number of bytes sent; the caller reads and writes the rest."""
    try:
        return os.sendfile(socket, fd, offset, length) if _SENDFILE else 0
    except OSError:  # the socket is full, or the transport will report the error
        return 0


@contextlib.contextmanager
def memory_file(data: bytes) -> Iterator[str]:
    """Yield a path from which this process can read ``data`` once, without writing it to any disk.

    The fallback is a pipe, which usually holds 64 KiB. Raises OSError.
    """
    if _MEMFD:
        reader = os.memfd_create("secret", os.MFD_CLOEXEC)
        writer = os.dup(reader)
    else:
        reader, writer = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
    try:
        with open(writer, "wb", 0) as out:
            if out.write(data) != len(data):
                raise OSError(errno.EFBIG, os.strerror(errno.EFBIG))
        yield f"/proc/self/fd/{reader}"
    finally:
        os.close(reader)


def tune_allocator(parameter: int, value: int) -> None:
    """Call mallopt(3), if the C library has it."""
    if _MALLOPT is not None:
        _MALLOPT(parameter, value)


def signal_on_parent_death(number: int) -> None:
    """Request a signal when the thread that started this process ends. Do nothing without prctl(2)."""
    if _PRCTL is not None:
        _PRCTL(_PR_SET_PDEATHSIG, number, 0, 0, 0)
