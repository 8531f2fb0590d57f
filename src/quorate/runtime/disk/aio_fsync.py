"""Asynchronous fsync without a thread, by Linux AIO (io_submit(2), IOCB_CMD_FSYNC and IOCB_CMD_FDSYNC, Linux 4.18).

The kernel syncs in its own worker and signals an eventfd, which the event loop polls like a socket. This takes a
quarter of the CPU time of a Python thread, which would have to take the GIL from the loop twice per sync.
:func:`open_kernel_sync` returns None where AIO is unavailable: on other systems, old kernels and some sandboxes.
"""

import ctypes
import errno
import os
from struct import Struct
from typing import Final

from quorate.runtime.process import syscalls

_IOCB: Final = Struct("<QIIHhIQQqQII")
"""struct iocb of linux/aio_abi.h: data, key, rw_flags, opcode, reqprio, fildes, buf, nbytes, offset, -, flags,
resfd.
"""
_EVENT: Final = Struct("<QQqq")
"""struct io_event: data, obj, res, res2."""
_FSYNC: Final = 2
_FDSYNC: Final = 3
_FLAG_RESFD: Final = 1

MAX_IN_FLIGHT: Final = 8
"""The maximum number of concurrent syncs."""
# The arguments of syscall(2) are longs. A plain int would fill only half of one.
_C_MAX_IN_FLIGHT: Final = ctypes.c_long(MAX_IN_FLIGHT)
_C_ONE: Final = ctypes.c_long(1)
_C_ZERO: Final = ctypes.c_long(0)


class KernelSync:
    """An AIO context for syncs, each identified by a ``tag``. ``wakeup`` becomes readable when some have completed."""

    def __init__(self, calls: tuple[int, int, int, int], wakeup: syscalls.Wakeup) -> None:
        setup, self._destroy, self._getevents, self._submit = map(ctypes.c_long, calls)
        # PyDLL keeps the GIL: the calls are short, and releasing it would cost more.
        self._syscall = ctypes.PyDLL(None, use_errno=True).syscall
        self._context = ctypes.c_ulong(0)
        if self._syscall(setup, _C_MAX_IN_FLIGHT, ctypes.byref(self._context)) != 0:
            raise OSError(ctypes.get_errno(), "io_setup")
        self._prepared: tuple[int, int, bool] | None = None
        """The request that ``_iocb`` currently encodes. Usually the same file is synced again."""
        self._iocb = ctypes.create_string_buffer(_IOCB.size)
        self._iocbs = ctypes.pointer(ctypes.c_void_p(ctypes.addressof(self._iocb)))
        self._events = ctypes.create_string_buffer(_EVENT.size * MAX_IN_FLIGHT)
        self.wakeup = wakeup

    def submit(self, fd: int, tag: int, whole: bool) -> None:
        """Start an fsync if ``whole``, otherwise an fdatasync. Raises OSError."""
        request = fd, tag, whole
        if request != self._prepared:
            opcode = _FSYNC if whole else _FDSYNC
            _IOCB.pack_into(self._iocb, 0, tag, 0, 0, opcode, 0, fd, 0, 0, 0, 0, _FLAG_RESFD, self.wakeup.descriptor)
            self._prepared = request
        if self._syscall(self._submit, self._context, _C_ONE, self._iocbs) != 1:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))

    def ended(self, at_least: int = 0) -> list[tuple[int, int]]:
        """Return (tag, errno or 0) for each completed sync, waiting until there are ``at_least`` that many."""
        found: list[tuple[int, int]] = []
        while True:
            # A signal ends the wait early, with EINTR or with too few events. The kernel never restarts this call.
            least = ctypes.c_long(at_least - len(found)) if at_least else _C_ZERO
            count = self._syscall(self._getevents, self._context, least, _C_MAX_IN_FLIGHT, self._events, None)
            if count < 0 and ctypes.get_errno() != errno.EINTR:
                raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
            for index in range(count):
                tag, _, result, _ = _EVENT.unpack_from(self._events, index * _EVENT.size)
                found.append((tag, -result))
            if len(found) >= at_least:
                return found

    def close(self) -> None:
        """Wait for the syncs in flight, then close the context and its eventfd."""
        self._syscall(self._destroy, self._context)
        self.wakeup.close()


def open_kernel_sync() -> KernelSync | None:
    """Return a new AIO context, or None if the system does not support AIO."""
    calls = syscalls.aio_numbers()
    if calls is None:
        return None
    wakeup = syscalls.Wakeup()
    try:
        return KernelSync(calls, wakeup)
    except OSError:
        wakeup.close()
        return None
