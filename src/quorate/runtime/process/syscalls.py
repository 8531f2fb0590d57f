"""The platform module: every call that some supported system lacks, and the fallback for each.

A call can be missing because the system is macOS, because Python was built against an old C library (conda-forge's has
no ``os.RWF_NOWAIT`` and no ``os.memfd_create``), because the kernel is old, or because a sandbox forbids it. So this
module detects features, not systems. No other module may use these calls directly (``scripts/conventions.py``).
"""

import contextlib
import errno
import fcntl
import functools
import os
import resource
import signal
import socket
import struct
import sys
import threading
from collections.abc import Callable, Collection, Iterator
from typing import Any, Final

SOCKET_PATH_MAX: Final = 103
"""The longest path of a unix socket on macOS, in bytes. Linux allows 107."""
_OPEN_MAX: Final = 10_240
"""The limit on open files that macOS always grants (setrlimit(2))."""
_CLONE_NEWNS: Final = 0x20000
_CLONE_NEWUSER: Final = 0x10000000
_MS_BIND: Final = 0x1000
_MS_REC: Final = 0x4000
_MS_SLAVE: Final = 0x80000
_PR_SET_PDEATHSIG: Final = 1
_PR_SET_CHILD_SUBREAPER: Final = 36
_AIO_NUMBERS: Final = {"x86_64": (206, 207, 208, 209), "aarch64": (0, 1, 4, 2), "riscv64": (0, 1, 4, 2)}
_RECEIVE_NUMBERS: Final = {"x86_64": (0, 45, 47), "aarch64": (63, 207, 212), "riscv64": (63, 207, 212)}
"""The numbers of read, recvfrom and recvmsg."""
_POLL_NUMBERS: Final = {"x86_64": (7, 271), "aarch64": (73,), "riscv64": (73,)}
"""The numbers of poll and ppoll."""
_INHERITED: Final = ("Umask", "Uid", "Gid", "Groups", "SigIgn", "Cap", "NoNewPrivs", "Seccomp", "Cpus_allowed")
"""The prefixes of the lines in proc_pid_status(5) that exec preserves."""
_NETLINK_SOCK_DIAG: Final = 4
_DIAG_BY_FAMILY: Final = 20
_DIAG_REQUEST: Final = struct.Struct("=IHH8xBB2xi48s")
"""nlmsghdr (length, type, flags) and inet_diag_req_v2 (family, protocol, states, inet_diag_sockid)."""
_DIAG_RESPONSE: Final = struct.Struct("=4xH10x6xH56xII")
"""nlmsghdr (type) and inet_diag_msg (remote port, user, inode)."""
_NOT_SUPPORTED: Final = (errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL)

_os: Final[Any] = os
"""The module ``os``, for the names whose presence is detected here. The type checker would assume one system."""


def _works(probe: Callable[[], object]) -> bool:
    """Return whether Python and the kernel support the call in ``probe``. EBADF shows that the kernel does."""
    try:
        probe()
    except AttributeError, NotImplementedError:
        return False
    except OSError as error:
        return error.errno == errno.EBADF
    return True


_LINUX: Final[bool] = sys.platform == "linux"
_NOWAIT: Final = _works(lambda: _os.preadv(-1, [bytearray(1)], 0, _os.RWF_NOWAIT))
_SENDFILE: Final = _works(lambda: os.sendfile(-1, -1, 0, 1))
_MEMFD: Final = _works(lambda: os.close(_os.memfd_create("probe", _os.MFD_CLOEXEC)))
_EVENTFD: Final = _works(lambda: os.close(_os.eventfd(0)))
_FDATASYNC: Final = hasattr(os, "fdatasync")
_FULLFSYNC: Final[int | None] = getattr(fcntl, "F_FULLFSYNC", None)
_PROCFS: Final = os.path.isdir("/proc/self/fd")
_KEEPIDLE: Final[int | None] = getattr(socket, "TCP_KEEPIDLE", getattr(socket, "TCP_KEEPALIVE", None))
DESCRIPTORS: Final = "/proc/self/fd" if _PROCFS else "/dev/fd"
"""The directory that has an entry for each open descriptor of this process."""


@functools.cache
def _c_function(name: str) -> Callable[..., int] | None:
    """Return a function of the C library, or None. ctypes is loaded late, because clients do not need it."""
    try:
        import ctypes
    except ImportError:
        return None
    return getattr(ctypes.CDLL(None, use_errno=True), name, None)


def missing() -> list[str]:
    """Return the names of the calls whose fallbacks are in use."""
    found = {
        "RWF_NOWAIT": _NOWAIT,
        "sendfile": _SENDFILE,
        "memfd_create": _MEMFD,
        "io_submit": aio_numbers(),
        "mallopt": _c_function("mallopt"),
        "prctl": has_parent_death_signal(),
        "eventfd": _EVENTFD,
        "/proc": _PROCFS,
    }
    return [name for name, present in found.items() if not present]


# ---- Files

_syncs = True


def syncs() -> bool:
    """Return whether this process syncs its files. See ``without_syncs``."""
    return _syncs


@contextlib.contextmanager
def without_syncs() -> Iterator[None]:
    """Omit all syncs in this process and in its forks. Use this only if the data is deleted at the end of the block.

    The kernel keeps the writes of a killed process, so only a crash of the machine loses them. This mode is a flag in
    memory. No environment variable or file can turn it on, and a program that is executed does not inherit it.
    """
    global _syncs
    before, _syncs = _syncs, False
    try:
        yield
    finally:
        _syncs = before


def fsync(fd: int) -> None:
    """Make a file or a directory durable. Raises OSError.

    On macOS, fsync(2) leaves the data in the drive's cache, and F_FULLFSYNC flushes that cache. Some file systems, such
    as network shares, do not support F_FULLFSYNC, so fsync(2) is used there. Any other error from F_FULLFSYNC is
    raised, because a second sync could succeed although data was lost.
    """
    if not _syncs:
        return
    if _FULLFSYNC is not None:
        try:
            fcntl.fcntl(fd, _FULLFSYNC)
            return
        except OSError as error:
            if error.errno not in _NOT_SUPPORTED:
                raise
    os.fsync(fd)


def fdatasync(fd: int) -> None:
    """Make the contents and the size of a file durable. Raises OSError."""
    if _syncs and _FDATASYNC and _FULLFSYNC is None:
        _os.fdatasync(fd)
    else:
        fsync(fd)


def allocate(fd: int, size: int) -> None:
    """Reserve ``size`` bytes of disk space for a file that has no data. Raises OSError."""
    if hasattr(os, "posix_fallocate"):
        _os.posix_fallocate(fd, 0, size)
    elif os.fstat(fd).st_size < size:
        os.pwrite(fd, bytes(size), 0)


@functools.cache
def aio_numbers() -> tuple[int, int, int, int] | None:
    """Return the numbers of io_setup, io_destroy, io_getevents and io_submit, or None if threads must sync files."""
    numbers = _AIO_NUMBERS.get(os.uname().machine)
    if numbers is None or not (_LINUX and _EVENTFD) or sys.byteorder != "little" or sys.maxsize < 1 << 32:
        return None
    if (syscall := _c_function("syscall")) is None:
        return None
    import ctypes

    # A kernel that has the call rejects a context for zero events with EINVAL.
    syscall(ctypes.c_long(numbers[0]), ctypes.c_long(0), ctypes.byref(ctypes.c_ulong(0)))
    return numbers if ctypes.get_errno() == errno.EINVAL else None


def read_cached(fd: int, buffer: memoryview | bytearray, offset: int) -> int:
    """Read from the page cache without waiting for the drive.

    Returns the number of bytes, or -1 if they are not cached or the system cannot report that. In that case, the caller
    must read them on a worker thread.
    """
    try:
        count: int = _os.preadv(fd, [buffer], offset, _os.RWF_NOWAIT) if _NOWAIT else -1
    except OSError:
        return -1
    return count


def send_file(sock: int, fd: int, offset: int, length: int) -> int:
    """Send part of a file without a copy. Returns the number of bytes sent; the caller reads and writes the rest."""
    try:
        return os.sendfile(sock, fd, offset, length) if _SENDFILE else 0
    except OSError:  # the socket is full, or the transport will report the error
        return 0


@contextlib.contextmanager
def memory_file(data: bytes) -> Iterator[str]:
    """Yield a path from which this process can read ``data`` once, without writing it to any disk.

    The fallback is a pipe, which usually holds 64 KiB. Raises OSError.
    """
    if _MEMFD and _PROCFS:
        reader = _os.memfd_create("secret", _os.MFD_CLOEXEC)
        writer = os.dup(reader)
    else:
        reader, writer = os.pipe()
        os.set_blocking(writer, False)
    try:
        with open(writer, "wb", 0) as out:
            if out.write(data) != len(data):
                raise OSError(errno.EFBIG, os.strerror(errno.EFBIG))
        yield f"{DESCRIPTORS}/{reader}"
    finally:
        os.close(reader)


def ignores_case(path: str) -> bool:
    """Return whether the file system of an existing file with a lower-case name ignores case, as macOS's does."""
    folder, name = os.path.split(path)
    try:
        return os.path.samefile(path, os.path.join(folder, name.upper()))
    except OSError:
        return False


def raise_file_limit() -> None:
    """Raise the soft limit on open files as far as possible.

    On macOS, the default soft limit is 256. The hard limit is reported as unlimited, although there is a maximum.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    ceiling = _OPEN_MAX if hard == resource.RLIM_INFINITY else hard
    if soft == resource.RLIM_INFINITY:
        return
    for limit in (ceiling, min(ceiling, _OPEN_MAX)):
        with contextlib.suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, limit), hard))
            return


class Wakeup:
    """A descriptor that ``set`` makes readable, from any thread. It is an eventfd if possible, otherwise a pipe."""

    def __init__(self) -> None:
        self.descriptor: int
        if _EVENTFD:
            self.descriptor = self._writer = _os.eventfd(0, _os.EFD_NONBLOCK | _os.EFD_CLOEXEC)
        else:
            self.descriptor, self._writer = os.pipe()
            os.set_blocking(self.descriptor, False)
            os.set_blocking(self._writer, False)

    def set(self) -> None:
        try:
            os.write(self._writer, (1).to_bytes(8, sys.byteorder))
        except BlockingIOError:
            return  # a full pipe is readable already

    def clear(self) -> None:
        """Consume the pending wakeups. If there are very many, a pipe stays readable until the next call."""
        try:
            os.read(self.descriptor, 8 if _EVENTFD else 1 << 16)
        except BlockingIOError:
            return

    def close(self) -> None:
        os.close(self.descriptor)
        if self._writer != self.descriptor:
            os.close(self._writer)


# ---- Sockets


def keep_alive(sock: socket.socket, idle: int, interval: int, count: int) -> None:
    """Probe a TCP peer after ``idle`` seconds of silence, ``count`` times, every ``interval`` seconds.

    Raises OSError.
    """
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    if _KEEPIDLE is not None:
        sock.setsockopt(socket.IPPROTO_TCP, _KEEPIDLE, idle)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, interval)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, count)


def set_buffer(sock: socket.socket, option: int, size: int) -> None:
    """Set SO_SNDBUF or SO_RCVBUF. Linux caps a size above its maximum, and macOS rejects it. Raises OSError."""
    while size:
        try:
            sock.setsockopt(socket.SOL_SOCKET, option, size)
            return
        except OSError as error:
            if error.errno != errno.ENOBUFS:
                raise
            size //= 2


def check_port(host: str, port: int) -> None:
    """Raise EADDRINUSE if another program serves the port, on a system whose bind(2) would not.

    With SO_REUSEADDR, macOS lets a server bind one address while another server listens on the same port of all
    addresses. The new server would then take the other server's clients.
    """
    if _LINUX:
        return
    try:
        socket.create_connection((host, port), 1.0).close()
    except OSError:
        return
    raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))


def interface_addresses() -> list[tuple[str, str, bool]]:
    """Return each IP address of this host: the interface's name, ``address/prefix length``, and whether it is up.

    The list is empty if the C library cannot be called. See getifaddrs(3).
    """
    get, free = _c_function("getifaddrs"), _c_function("freeifaddrs")
    if get is None or free is None:
        return []
    import ctypes

    class Entry(ctypes.Structure):
        _fields_ = (
            ("next", ctypes.c_void_p),
            ("name", ctypes.c_char_p),
            ("flags", ctypes.c_uint),
            ("address", ctypes.c_void_p),
            ("mask", ctypes.c_void_p),
        )

    first = ctypes.c_void_p()
    if get(ctypes.byref(first)):
        return []
    found = []
    at = first.value
    while at:
        entry = Entry.from_address(at)
        at = entry.next
        if not (entry.address and entry.mask):
            continue
        # On macOS, a socket address starts with its length, and a mask may end early.
        head = ctypes.string_at(entry.address, 2)
        family = int.from_bytes(head, sys.byteorder) if _LINUX else head[1]
        if family in (socket.AF_INET, socket.AF_INET6):
            start, end = (4, 8) if family == socket.AF_INET else (8, 24)
            address = socket.inet_ntop(family, ctypes.string_at(entry.address, end)[start:])
            mask = ctypes.string_at(entry.mask, end if _LINUX else ctypes.string_at(entry.mask, 1)[0])[start:end]
            found.append(
                (os.fsdecode(entry.name), f"{address}/{int.from_bytes(mask).bit_count()}", bool(entry.flags & 1))
            )
    free(first)
    return found


def default_source_address() -> str:
    """Return the IPv4 address that the default route sends from, or an empty string. No packet is sent."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            # A documentation address (RFC 5737) has no route of its own.
            probe.connect(("203.0.113.1", 9))
        except OSError:
            return ""
        return str(probe.getsockname()[0])


def socket_folder_parent(room: int = 40) -> str:
    """Return the directory in which to create temporary directories for unix sockets and preloaded libraries.

    This is the usual temporary directory if its path is plain, and if that path plus ``room`` bytes fits into a socket
    address. Otherwise it is ``/tmp``. LD_PRELOAD splits a path at spaces and colons, a JVM's class path at colons, and
    a JVM in the C locale cannot open a path that is not ASCII.
    """
    import re
    import tempfile

    usual = tempfile.gettempdir()
    return usual if re.fullmatch(r"[\w/.+@-]+", usual, re.ASCII) and len(usual) + room <= SOCKET_PATH_MAX else "/tmp"


@contextlib.contextmanager
def short_socket_path(path: str) -> Iterator[str]:
    """Yield an equivalent path that fits into a socket address. It is valid inside the context. Raises OSError."""
    folder, name = os.path.split(path)
    if len(os.fsencode(path)) <= SOCKET_PATH_MAX:
        yield path
    elif _PROCFS:
        descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            yield f"{DESCRIPTORS}/{descriptor}/{name}"
        finally:
            os.close(descriptor)
    else:
        import tempfile

        with tempfile.TemporaryDirectory(prefix="q", dir=socket_folder_parent()) as private:
            os.symlink(os.path.abspath(folder), f"{private}/d")
            yield f"{private}/d/{name}"


# ---- The process


def cpu_count() -> int:
    """Return the number of processors that this process may use."""
    return len(_os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1


def read_procfs(name: str) -> str:
    """Return a file of procfs(5), such as ``self/stat``, or "" if the system does not have it."""
    try:
        with open(f"/proc/{name}", "rb", buffering=0) as file:
            return file.readall().decode("latin-1")
    except OSError:
        return ""


def overwrite_arguments(values: Collection[bytes]) -> None:
    """Overwrite these arguments in the process list, even where they appear as ``--option=value``.

    Do nothing if that is impossible.
    """
    with contextlib.suppress(OSError, ValueError), open("/proc/self/mem", "r+b", 0) as memory:
        at, end = _argument_addresses()
        for word in os.pread(memory.fileno(), end - at, at).split(b"\0"):
            at += len(word) + 1
            for value in {word, word.partition(b"=")[2]}.intersection(values):
                os.pwrite(memory.fileno(), b"*" * len(value), at - 1 - len(value))


def set_process_title(title: str) -> None:
    """Replace the command line in the process list, if possible. The title is cut to the original length."""
    with contextlib.suppress(OSError, ValueError), open("/proc/self/mem", "r+b", 0) as memory:
        at, end = _argument_addresses()
        os.pwrite(memory.fileno(), os.fsencode(title)[: end - at - 1].ljust(end - at, b"\0"), at)


def _argument_addresses() -> tuple[int, int]:
    """Return arg_start and arg_end of proc_pid_stat(5). Raises ValueError if the system does not have them."""
    start, end = map(int, read_procfs("self/stat").rpartition(")")[2].split()[45:47])
    return start, end


def thread_count() -> int | None:
    """Return the number of this process's threads, including those of C libraries, or None if it is unknown."""
    return len(os.listdir("/proc/self/task")) if _PROCFS else None


def inherited_attributes() -> list[object]:
    """Return what a child of this thread would inherit, such as its user, umask, limits and namespaces.

    The list is only for comparisons. It is empty if the system has no procfs.
    """
    status = [line for line in read_procfs("thread-self/status").splitlines() if line.startswith(_INHERITED)]
    if not status:
        return []
    links = [os.path.realpath(f"/proc/thread-self/{name}") for name in ("root", "ns/net", "ns/mnt", "ns/uts")]
    files = [read_procfs(f"self/{name}") for name in ("limits", "cgroup")]
    return [status, [*map(os.path.basename, links)], files, os.getsid(0), os.getpriority(os.PRIO_PROCESS, 0)]


@contextlib.contextmanager
def working_directory() -> Iterator[int]:
    """Yield a descriptor of the working directory, even if that is unreadable or deleted. Raises OSError."""
    descriptor = os.open(".", getattr(os, "O_PATH", os.O_RDONLY))
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def remove_timer_slack() -> None:
    """Make this thread's timed waits end on time instead of up to 50 us late, if the system allows that."""
    with contextlib.suppress(OSError), open(f"/proc/{threading.get_native_id()}/timerslack_ns", "w") as file:
        file.write("1")


def tune_allocator(parameter: int, value: int) -> None:
    """Call mallopt(3), if the C library has it."""
    if (mallopt := _c_function("mallopt")) is not None:
        mallopt(parameter, value)


def wait_for_signal(numbers: Collection[int]) -> tuple[int, bool]:
    """Wait for one of these blocked signals. Return it, and whether it is known to come from kill(2)."""
    if (wait := getattr(signal, "sigwaitinfo", None)) is None:
        return signal.sigwait(numbers), False
    found = wait(numbers)
    return found.si_signo, found.si_code <= 0


def adopt_orphans() -> None:
    """Become the parent of each descendant whose own parent ends.

    Do nothing on a system without procfs, where ``process_ids`` cannot list the adopted processes.
    """
    if _PROCFS and (prctl := _c_function("prctl")) is not None:
        prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def has_namespaces() -> bool:
    """Return whether ``mount_privately`` may work. Call this before a fork, so that the child imports nothing."""
    return bool(_PROCFS and _c_function("unshare") and _c_function("mount"))


def mount_privately(source: str, target: str) -> None:
    """Put one file in the place of another, for this forked child and its descendants. Raises OSError.

    No user namespace is created for root, because root would lose its rights over other users there.
    """
    unshare, mount = _c_function("unshare"), _c_function("mount")
    user, group = os.geteuid(), os.getegid()
    if unshare is None or mount is None or unshare(_CLONE_NEWNS | (_CLONE_NEWUSER if user else 0)):
        raise OSError("the system allows no mount namespace")
    if user:
        for name, text in (("setgroups", "deny"), ("uid_map", f"{user} {user} 1"), ("gid_map", f"{group} {group} 1")):
            with open(f"/proc/self/{name}", "wb", buffering=0) as file:
                file.write(text.encode())
    # Without the first call, the mount could propagate to the whole machine.
    is_private = mount(None, b"/", None, _MS_REC | _MS_SLAVE, None) == 0
    if not is_private or mount(os.fsencode(source), os.fsencode(target), None, _MS_BIND, None):
        raise OSError(f"{source} cannot be mounted on {target}")


def has_parent_death_signal() -> bool:
    """Return whether ``signal_on_parent_death`` works. Call this before a fork, so that the child imports nothing."""
    return _c_function("prctl") is not None


def signal_on_parent_death(number: int) -> None:
    """Request a signal when the thread that started this process ends. Do nothing without prctl(2)."""
    if (prctl := _c_function("prctl")) is not None:
        prctl(_PR_SET_PDEATHSIG, number, 0, 0, 0)


# ---- Other processes


def socket_inode(local: tuple[str, int], remote: tuple[str, int]) -> int:
    """Return the inode of this user's TCP socket with these addresses, or 0 if it is unknown (sock_diag(7)).

    The kernel finds it by its hash. Reading the whole table in procfs takes a hundred times as long.
    """
    family, names = socket.AF_INET6 if ":" in local[0] else socket.AF_INET, vars(socket)
    if "AF_NETLINK" not in names:
        return 0
    try:
        hosts = [socket.inet_pton(family, address[0]) for address in (local, remote)]
        identity = struct.pack(">HH16s16siq", local[1], remote[1], *hosts, 0, -1)
        with socket.socket(names["AF_NETLINK"], socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
            kernel.send(_DIAG_REQUEST.pack(_DIAG_REQUEST.size, _DIAG_BY_FAMILY, 1, family, 6, -1, identity))
            kind, remote_port, user, inode = _DIAG_RESPONSE.unpack_from(kernel.recv(4096, socket.MSG_DONTWAIT))
    except OSError, struct.error:
        return 0
    # Without such a connection, the kernel describes a listener on the port, which has no remote port.
    return int(inode) if kind == _DIAG_BY_FAMILY and remote_port and os.geteuid() in (0, user) else 0


def process_ids() -> list[int]:
    """Return the ids of all processes, roughly the oldest first, or none if the system has no procfs."""
    found = [int(name) for name in os.listdir("/proc") if name.isdigit()] if _PROCFS else []
    newest = int(read_procfs("loadavg").rpartition(" ")[2] or 0)
    # Ids above ``newest`` were assigned before the counter wrapped around.
    return sorted(found, key=lambda pid: pid <= newest)


def process_status(name: str) -> list[bytes]:
    """Return the fields of proc_pid_stat(5), without the first two.

    ``name`` is ``PID`` or ``PID/task/TID``. The list is empty if that process or thread is gone.
    """
    return read_procfs(f"{name}/stat").encode("latin-1").rpartition(b")")[2].split()


def open_thread_status(pid: int, thread: int) -> int:
    """Return a descriptor from which a thread's proc_pid_stat(5) can be read again and again. Raises OSError."""
    return os.open(f"/proc/{pid}/task/{thread}/stat", os.O_RDONLY)


def thread_ids(pid: int) -> list[int]:
    """Return the ids of a process's threads, or none if it has ended or the system has no procfs."""
    try:
        return [int(name) for name in os.listdir(f"/proc/{pid}/task")]
    except OSError:
        return []


def unlink_shared_memory(name: str) -> None:
    """Delete a POSIX shared memory object or semaphore, if it exists and the system shows it as a file."""
    with contextlib.suppress(FileNotFoundError):
        os.unlink(f"/dev/shm/{name}")


def socket_inodes(pid: int) -> Iterator[int]:
    """Yield the inodes of a process's sockets, roughly the newest first."""
    with contextlib.suppress(OSError):
        for name in reversed(os.listdir(f"/proc/{pid}/fd")):
            if inode := socket_inode_of(pid, int(name)):
                yield inode


def socket_inode_of(pid: int, descriptor: int) -> int:
    """Return the inode of a process's descriptor, or 0 if that is closed or is no socket."""
    try:
        kind, _, inode = os.readlink(f"/proc/{pid}/fd/{descriptor}").partition(":")
    except OSError:
        return 0
    return int(inode.strip("[]")) if kind == "socket" else 0


def awaited_descriptor(pid: int, thread: int) -> int | None:
    """Return the descriptor for which a thread is blocked, if it is exactly one (proc_pid_syscall(5)).

    The result is also None if the system does not tell, or if it does not let this process trace the other one.
    """
    fields, machine = read_procfs(f"{pid}/task/{thread}/syscall").split(), os.uname().machine
    with contextlib.suppress(OSError, ValueError):  # The file of a running thread has one word.
        number, first, second = (int(field, 0) for field in fields[:3])
        if number in _RECEIVE_NUMBERS.get(machine, ()):
            return first
        if number in _POLL_NUMBERS.get(machine, ()) and second == 1:
            with open(f"/proc/{pid}/mem", "rb", buffering=0) as memory:
                # The descriptor is the first member of struct pollfd.
                return int.from_bytes(os.pread(memory.fileno(), 4, first), sys.byteorder)
    return None


def has_socket(pid: int, inode: int) -> bool:
    """Return whether a process has a descriptor for the socket with this inode."""
    return inode in socket_inodes(pid)


def kill_if(pid: int, condition: Callable[[], bool]) -> None:
    """Send SIGKILL if ``condition`` is true.

    Where pidfd_open(2) is available, the signal cannot reach another process that reuses the PID after the check.
    """
    try:
        descriptor = _os.pidfd_open(pid)
    except AttributeError, OSError:
        descriptor = -1
    try:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            if condition():
                send = os.kill if descriptor < 0 else vars(signal)["pidfd_send_signal"]
                send(pid if descriptor < 0 else descriptor, signal.SIGKILL)
    finally:
        if descriptor >= 0:
            os.close(descriptor)
