"""Lets the search answer chosen system calls of a command and of its descendants. See seccomp_unotify(2).

The kernel applies the filter to every descendant, whatever its language, and no descendant can remove it. This needs
neither root nor a compiler, but Linux 5.9. It uses neither ptrace(2) nor pidfd_getfd(2), because containers may forbid
them. If the search ends or cannot decide, a trapped call fails.

A signal can interrupt a trapped call until the search has received it. The call then fails with EINTR unless the
handler has SA_RESTART. So the search receives each call as early as it can.

The filter prevents accidents, but is no sandbox: a thread could change an argument after the search has checked it.
"""

import ctypes
import errno
import fcntl
import logging
import os
import select
import socket
import struct
import subprocess
import sys
import threading
from array import array
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from functools import cache
from typing import Final, NamedTuple

from quorate.runtime.process.syscalls import read_procfs, socket_inode_of

log = logging.getLogger(__name__)

_GENERIC: Final = {
    "socket": 198,
    "bind": 200,
    "listen": 201,
    "connect": 203,
    "getsockname": 204,
    "getpeername": 205,
    "sendto": 206,
    "recvfrom": 207,
    "sendmsg": 211,
    "recvmsg": 212,
    "recvmmsg": 243,
    "sendmmsg": 269,
    "openat": 56,
    "truncate": 45,
    "unlinkat": 35,
    "renameat": 38,
    "renameat2": 276,
    "seccomp": 277,
    "io_uring_setup": 425,
    "openat2": 437,
}
_X86_64: Final = {
    "socket": 41,
    "bind": 49,
    "listen": 50,
    "connect": 42,
    "getsockname": 51,
    "getpeername": 52,
    "sendto": 44,
    "recvfrom": 45,
    "sendmsg": 46,
    "recvmsg": 47,
    "recvmmsg": 299,
    "sendmmsg": 307,
    "openat": 257,
    "truncate": 76,
    "unlinkat": 263,
    "renameat": 264,
    "renameat2": 316,
    "open": 2,
    "creat": 85,
    "unlink": 87,
    "rename": 82,
    "seccomp": 317,
    "io_uring_setup": 425,
    "openat2": 437,
}
_MACHINES: Final = {
    "x86_64": (0xC000003E, _X86_64),
    "aarch64": (0xC00000B7, _GENERIC),
    "riscv64": (0xC00000F3, _GENERIC),
}
"""Each processor's AUDIT_ARCH, and the numbers of its system calls."""
_X32_CALL: Final = 0x40000000

_LOAD, _IF_EQUAL, _IF_ANY_BIT, _RETURN = 0x20, 0x15, 0x45, 0x06
"""The instructions of classic BPF."""
_ALLOW, _NOTIFY, _FAIL = 0x7FFF0000, 0x7FC00000, 0x50000
_NUMBER_AT, _ARCHITECTURE_AT, _ARGUMENTS_AT = 0, 4, 16
_MSG_FASTOPEN: Final = 0x20000000
_UNTRAPPED: Final = 0x400
"""MSG_SYN, which Linux ignores. It marks the one message that is sent before the search can answer any call."""

_PR_SET_NO_NEW_PRIVS, _SET_MODE_FILTER = 38, 1
_SPEC_ALLOW, _NEW_LISTENER, _WAIT_KILLABLE_RECV = 4, 8, 32
_RECEIVE, _SEND, _ID_VALID, _ADD_DESCRIPTOR = 0xC0502100, 0xC0182101, 0x40082102, 0x40182103
_SET_FLAGS, _SYNC_WAKE_UP = 0x40082104, 1
_NOTIFICATION: Final = struct.Struct("=QI4xi12x6Q")
"""seccomp_notif: the id, the thread, the call's number and its arguments."""
_RESPONSE: Final = struct.Struct("=QqiI")
"""seccomp_notif_resp: the id, the result, the negative error, and whether the kernel performs the call."""


class SystemCall:
    """A trapped system call. Its thread waits for the response. All methods raise OSError."""

    def __init__(self, listener: int) -> None:
        notification = bytearray(_NOTIFICATION.size)
        fcntl.ioctl(listener, _RECEIVE, notification)
        self._listener = listener
        self.arguments: list[int]
        self._id, self.thread, self.number, *self.arguments = _NOTIFICATION.unpack(notification)

    def integer(self, index: int) -> int:
        """Return an argument of the type ``int``. The upper half of its register is undefined."""
        return ctypes.c_int(self.arguments[index]).value

    def socket_inode(self) -> int:
        """Return the inode of the socket in the first argument, or 0."""
        return socket_inode_of(self.thread, self.integer(0))

    def path(self, name: bytes, folder: int = -1) -> str:
        """Return a name that the caller has passed, joined to its working directory or to a ``folder`` descriptor."""
        if name.startswith(b"/"):
            return os.fsdecode(name)
        base = os.readlink(f"/proc/{self.thread}/" + ("cwd" if folder < 0 else f"fd/{folder}"))
        return os.path.join(base, os.fsdecode(name))

    @contextmanager
    def memory(self) -> Iterator[int]:
        """Yield a descriptor of the caller's memory."""
        try:
            descriptor = os.open(f"/proc/{self.thread}/mem", os.O_RDWR)
        except PermissionError:
            _report_hidden(read_procfs(f"{self.thread}/comm").strip())
            raise
        try:
            # The caller may have been interrupted, or may have died and left its id to another process.
            fcntl.ioctl(self._listener, _ID_VALID, struct.pack("=Q", self._id))
            yield descriptor
        finally:
            os.close(descriptor)

    def read(self, address: int, size: int) -> bytes:
        """Return the caller's bytes. There are fewer if its mapped memory ends earlier."""
        with self.memory() as memory:
            return os.pread(memory, size, address)

    def write(self, address: int, data: bytes) -> None:
        with self.memory() as memory:
            os.pwrite(memory, data, address)

    def add_descriptor(self, descriptor: int, flags: int) -> int:
        """Give the caller a copy of a descriptor, and return the copy's number."""
        request = bytearray(struct.pack("=Q4I", self._id, 0, descriptor, 0, flags))
        return int(fcntl.ioctl(self._listener, _ADD_DESCRIPTOR, request))

    def respond(self, result: int | None, error: int = 0) -> None:
        fcntl.ioctl(self._listener, _SEND, _RESPONSE.pack(self._id, result or 0, -error, result is None))


@cache
def _report_hidden(program: str) -> None:
    log.warning(
        "quorate: %s cannot use the network or change files, because the search may not read its memory. "
        "Run it as your own user, and not as a daemon",
        program,
    )


def refusal(number: int) -> OSError:
    return OSError(number, os.strerror(number))


class Trap(NamedTuple):
    """The treatment of one system call. With a ``mask``, it is trapped only if ``argument`` has one of those bits."""

    handle: Callable[[SystemCall], int | None]
    """Returns the call's result, or None if the kernel may perform it. An OSError becomes the call's error."""
    argument: int = 0
    mask: int = 0


def _program(architecture: int, numbers: Mapping[str, int], traps: Mapping[str, Trap]) -> bytes:
    """Return the filter, as an array of ``struct sock_filter``."""
    rules = [
        # These could open a connection or a file without a trapped call. Programs fall back to the usual calls.
        ("io_uring_setup", 0, 0, _FAIL | errno.ENOSYS),
        ("openat2", 0, 0, _FAIL | errno.ENOSYS),
        ("sendto", 3, _MSG_FASTOPEN, _FAIL | errno.EOPNOTSUPP),
        ("sendmsg", 2, _MSG_FASTOPEN, _FAIL | errno.EOPNOTSUPP),
        ("sendmmsg", 3, _MSG_FASTOPEN, _FAIL | errno.EOPNOTSUPP),
        ("sendmsg", 2, _UNTRAPPED, _ALLOW),
        *((name, trap.argument, trap.mask, _NOTIFY) for name, trap in traps.items()),
    ]
    # A 32-bit program has other numbers, so all of its calls fail.
    program = [(_LOAD, 0, 0, _ARCHITECTURE_AT), (_IF_EQUAL, 0, 2, architecture)]
    program += [(_LOAD, 0, 0, _NUMBER_AT), (_IF_ANY_BIT, 0, 1, _X32_CALL), (_RETURN, 0, 0, _FAIL | errno.ENOSYS)]
    for name, argument, mask, action in rules:
        condition = [(_LOAD, 0, 0, _ARGUMENTS_AT + 8 * argument), (_IF_ANY_BIT, 0, 1, mask)] if mask else []
        program += [(_LOAD, 0, 0, _NUMBER_AT), (_IF_EQUAL, 0, len(condition) + 1, numbers[name])]
        program += [*condition, (_RETURN, 0, 0, action)]
    program.append((_RETURN, 0, 0, _ALLOW))
    return b"".join(struct.pack("=HBBI", *instruction) for instruction in program)


class Filter:
    """A thread that answers the trapped calls of all processes that have called ``enter``. Close it after use.

    The thread belongs to the search's own process, because Yama lets only an ancestor read a process's memory. The
    event loop cannot do this work, because it blocks while a JVM opens the socket on which it serves its stacks.

    Raises:
        OSError: The system has no such filters.
    """

    def __init__(self, traps: Mapping[str, Trap]) -> None:
        machine = os.uname().machine
        if not read_procfs("self/stat") or machine not in _MACHINES or sys.maxsize < 1 << 32:
            raise OSError(f"it needs Linux, procfs and a 64-bit Python on one of {', '.join(_MACHINES)}")
        architecture, numbers = _MACHINES[machine]
        traps = {name: trap for name, trap in traps.items() if name in numbers}
        self._handlers = {numbers[name]: trap.handle for name, trap in traps.items()}
        self._program = array("B", _program(architecture, numbers, traps))
        self._seccomp = numbers["seccomp"]
        self._library = ctypes.CDLL(None, use_errno=True)
        self._from_children, self._to_search = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._listeners: list[int] = []
        """The descriptor on which the calls arrive, for each command that still has a process."""
        self._thread = threading.Thread(target=self._serve, name="seccomp", daemon=True)
        self._thread.start()

    def enter(self) -> None:
        """Apply the filter to this forked child. Afterwards, no program gains privileges, not even sudo."""
        address, size = self._program.buffer_info()
        program = struct.pack("HP", size // 8, address)
        self._library.prctl(_PR_SET_NO_NEW_PRIVS, *map(ctypes.c_ulong, (1, 0, 0, 0)))
        # Since Linux 5.19, a signal need not interrupt a call that the search has begun to answer.
        for flags in _SPEC_ALLOW | _NEW_LISTENER | _WAIT_KILLABLE_RECV, _SPEC_ALLOW | _NEW_LISTENER:
            listener = self._library.syscall(*map(ctypes.c_long, (self._seccomp, _SET_MODE_FILTER, flags)), program)
            if listener >= 0:
                rights = socket.SOL_SOCKET, socket.SCM_RIGHTS, array("i", [listener])
                self._to_search.sendmsg([b"\0"], [rights], _UNTRAPPED)
                os.close(listener)
                return
        raise refusal(ctypes.get_errno())

    @property
    def has_waiting_call(self) -> bool:
        """Whether a thread sleeps only because it waits for the search."""
        poll = select.poll()
        poll.register(self._from_children, select.POLLIN)
        for listener in self._listeners.copy():
            poll.register(listener, select.POLLIN | select.POLLOUT)  # A call is new, or lacks its response.
        return any(events & (select.POLLIN | select.POLLOUT) for _, events in poll.poll(0))

    def _serve(self) -> None:
        poll = select.poll()
        poll.register(self._from_children, select.POLLIN)
        while True:
            for descriptor, events in poll.poll():
                if descriptor == self._from_children.fileno():
                    message, listeners, _, _ = socket.recv_fds(self._from_children, 1, 1)
                    if not message:
                        return
                    for listener in listeners:
                        self._add(listener)
                        poll.register(listener, select.POLLIN)
                elif events & select.POLLIN:
                    with suppress(FileNotFoundError):  # The caller has died, or a signal has interrupted it.
                        self._answer(SystemCall(descriptor))
                elif events & select.POLLHUP:
                    poll.unregister(descriptor)
                    self._listeners.remove(descriptor)
                    os.close(descriptor)

    def _add(self, listener: int) -> None:
        self._listeners.append(listener)
        os.set_inheritable(listener, False)
        with suppress(OSError):  # Since Linux 6.6, a caller can hand its processor to this thread.
            fcntl.ioctl(listener, _SET_FLAGS, _SYNC_WAKE_UP)

    def _answer(self, call: SystemCall) -> None:
        result: int | None = 0
        error = 0
        try:
            result = self._handlers[call.number](call)
        except OSError as failure:
            error = failure.errno or errno.EPERM
        except struct.error, OverflowError:
            error = errno.EINVAL
        except Exception:
            log.exception("quorate: system call %d could not be answered", call.number)
            error = errno.EPERM
        call.respond(result, error)

    def close(self) -> None:
        self._to_search.shutdown(socket.SHUT_WR)
        self._thread.join()
        while self._listeners:
            os.close(self._listeners.pop())
        self._from_children.close()
        self._to_search.close()


def require_support() -> None:
    """Raise OSError, with the reason, unless a child can use everything that a filter needs."""

    def open_socket(call: SystemCall) -> int:
        with call.memory(), socket.socket() as opened:
            return call.add_descriptor(opened.fileno(), 0)

    def probe() -> None:
        try:
            trial.enter()
            socket.socket().close()
        except OSError as error:
            os._exit(error.errno or errno.EPERM)

    with closing(Filter({"socket": Trap(open_socket)})) as trial:
        status = subprocess.run(["/bin/sh", "-c", ":"], preexec_fn=probe).returncode
    reasons = {
        errno.EBUSY: "another program already answers this process's system calls",
        errno.EACCES: "the system does not let a process read the memory of its children",
    }
    if status:
        raise OSError(reasons.get(status, "the system forbids it, or is older than Linux 5.9"))
