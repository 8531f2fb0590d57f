"""Creates network namespaces without root. See user_namespaces(7) and network_namespaces(7).

A process with several threads cannot enter a user namespace, so the search starts this module as a helper process. The
helper creates the namespaces, and sockets in them, and passes their descriptors to the search. A socket stays in its
namespace, whichever process uses it.
"""

import ctypes
import fcntl
import json
import os
import re
import socket
import struct
import subprocess
import sys
import tempfile
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from quorate.runtime.process import interpreter

NAME_SERVER: Final = "127.0.0.53"

_USER, _MOUNT, _NETWORK = 0x10000000, 0x20000, 0x40000000
"""CLONE_NEWUSER, CLONE_NEWNS and CLONE_NEWNET."""
_MS_REMOUNT, _MS_BIND, _MS_REC, _MS_SLAVE = 0x20, 0x1000, 0x4000, 0x80000
_LOCKED_FLAGS: Final = 0xE
"""MS_NOSUID, MS_NODEV and MS_NOEXEC. Without root, a remount must keep them."""
_SIOCSIFFLAGS, _UP_AND_RUNNING = 0x8914, 0x41
_AF_NETLINK: Final = 16
_LOCAL_DEFAULT_ROUTE: Final = struct.pack("=IHHII8BIHHI", 36, 24, 0x405, 1, 0, 2, 0, 0, 0, 255, 3, 254, 2, 0, 8, 4, 1)
"""The message of ``ip route add local default dev lo``, which makes every IPv4 address local. See rtnetlink(7)."""
_REQUEST: Final = struct.Struct("iii")
"""The family, the type and the number of the sockets to create. The request comes with the network's descriptor."""
_NEW_NETWORK: Final = b"network"
_DONE: Final = b"done"
_MOUNTS: Final = "mounts.json"
"""The file that tells the helper which paths to protect."""


class Namespaces:
    """The helper process. Close it after use.

    Args:
        folder: A folder for the helper's files.
        project: A folder that gets an overlay, whose changes are discarded. Without root, that needs Linux 5.11.
        read_only: The files that the networks' processes cannot change.
        hidden: The Unix sockets that they cannot use, or folders with such sockets.

    Raises:
        OSError: The system does not allow the namespaces. The message gives the reason.
    """

    def __init__(
        self, folder: Path, project: Path | None = None, read_only: Sequence[Path] = (), hidden: Sequence[str] = ()
    ) -> None:
        if not os.path.exists("/proc/self/ns/net"):
            raise OSError("this system has no network namespaces")
        self._setns = _system_call("setns")
        self._socket, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        folder = Path(tempfile.mkdtemp(dir=folder))
        mounts = [str(project or ""), [*map(os.path.realpath, read_only)], hidden]
        (folder / _MOUNTS).write_text(json.dumps(mounts))
        with theirs:
            command = interpreter.command("-m", __name__, str(folder))
            self._helper = subprocess.Popen(command, stdin=theirs.fileno(), start_new_session=True)
        self._common: list[int] = []
        """The user namespace, if there is one, and the mount namespace."""
        try:
            self._common = self._receive(2)
            os.close(self.new_network())
        except OSError:
            self.close()
            raise

    def new_network(self) -> int:
        """Return the descriptor of a new network namespace, which the caller must close."""
        self._socket.send(_NEW_NETWORK)
        return self._receive(1)[0]

    def view_of(self, folder: Path) -> Path:
        """Return the path at which this process sees a folder as the networks' processes do."""
        return Path(f"/proc/{self._helper.pid}/root{folder.resolve()}")

    def sockets(self, network: int, family: int, kind: int, count: int) -> list[socket.socket]:
        socket.send_fds(self._socket, [_REQUEST.pack(family, kind, count)], [network])
        return [socket.socket(fileno=descriptor) for descriptor in self._receive(count)]

    def enter(self, network: int) -> None:
        """Move this forked child into a network."""
        folder = os.getcwd()
        for descriptor in (*self._common, network):
            self._setns(descriptor, 0)
        os.chdir(folder)  # Entering a mount namespace has reset it.

    def _receive(self, count: int) -> list[int]:
        message, descriptors, _, _ = socket.recv_fds(self._socket, 1024, count)
        for descriptor in descriptors:
            os.set_inheritable(descriptor, False)
        if message != _DONE or bool(count) != bool(descriptors):
            raise OSError(message.decode(errors="replace") or "the process that creates the networks has died")
        return descriptors

    def close(self) -> None:
        self._socket.close()
        self._helper.wait()
        for descriptor in self._common:
            os.close(descriptor)


def _system_call(name: str) -> Callable[..., None]:
    function = getattr(ctypes.CDLL(None, use_errno=True), name)

    def call(*arguments: object) -> None:
        if function(*arguments):
            raise OSError(ctypes.get_errno(), f"{name}: {os.strerror(ctypes.get_errno())}")

    return call


def _namespace(kind: str) -> int:
    return os.open(f"/proc/self/ns/{kind}", os.O_RDONLY)


def _isolate(folder: Path) -> list[int]:
    """Enter the namespaces that all networks share, and return their descriptors."""
    user, group = os.geteuid(), os.getegid()
    # Root gets no user namespace, because it would lose its rights over the files of other users there.
    _system_call("unshare")(_MOUNT | (_USER if user else 0))
    if user:
        for name, text in ("setgroups", "deny"), ("uid_map", f"{user} {user} 1"), ("gid_map", f"{group} {group} 1"):
            Path("/proc/self", name).write_text(text)
    mount = _system_call("mount")
    mount(None, b"/", None, _MS_REC | _MS_SLAVE, None)  # Otherwise, the mounts could propagate to the whole machine.
    for name, text in _resolver_files().items():
        if os.path.exists(f"/etc/{name}"):
            (folder / name).write_text(text)
            (folder / name).chmod(0o644)
            mount(bytes(folder / name), f"/etc/{name}".encode(), None, _MS_BIND, None)
    _protect(folder, *json.loads((folder / _MOUNTS).read_text()))
    return [*([_namespace("user")] if user else []), _namespace("mnt")]


def _protect(folder: Path, project: str, read_only: list[str], hidden: list[str]) -> None:
    mount = _system_call("mount")
    if project:
        _mount_overlay(os.fsencode(project), folder)
    for path in map(os.fsencode, read_only):
        flags = os.statvfs(path).f_flag
        mount(path, path, None, _MS_BIND, None)
        mount(None, path, None, _MS_REMOUNT | _MS_BIND | os.ST_RDONLY | flags & _LOCKED_FLAGS, None)
    for path in map(os.fsencode, hidden):
        with suppress(FileNotFoundError):  # Its server has ended in the meantime.
            if os.path.isdir(path):
                mount(b"none", path, b"tmpfs", 0, None)
            else:
                mount(os.devnull.encode(), path, None, _MS_BIND, None)


def _mount_overlay(project: bytes, folder: Path) -> None:
    """Mount an overlay on a project. Its changes are in memory, so they end with the namespace."""
    if b" %s/" % project in Path("/proc/self/mounts").read_bytes():
        raise OSError("an overlay would hide the file systems that are mounted there")
    mount, changes = _system_call("mount"), Path(tempfile.mkdtemp(dir=folder))
    mount(b"none", bytes(changes), b"tmpfs", 0, None)
    for name in "upper", "work":
        (changes / name).mkdir()
    (changes / "upper").chmod(os.stat(project).st_mode & 0o777)
    os.symlink(project, changes / "lower")  # The options cannot contain a path with a comma or a colon.
    os.chdir(changes)
    options = b"lowerdir=lower,upperdir=upper,workdir=work" + (b",userxattr" if os.geteuid() else b"")
    mount(b"none", project, b"overlay", 0, options)


def _resolver_files() -> dict[str, str]:
    sources = ""
    with suppress(FileNotFoundError):
        sources = re.sub(r"(?m)^\s*hosts\s*:.*", "", Path("/etc/nsswitch.conf").read_text(errors="replace"))
    return {
        "hosts": f"127.0.0.1 localhost {socket.gethostname()}\n",
        "resolv.conf": f"nameserver {NAME_SERVER}\n",
        "nsswitch.conf": f"{sources}\nhosts: files dns\n",
    }


def _create_network() -> int:
    _system_call("unshare")(_NETWORK)
    with socket.socket() as any_socket:
        fcntl.ioctl(any_socket, _SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", _UP_AND_RUNNING))
    with socket.socket(_AF_NETLINK, socket.SOCK_RAW) as kernel:
        kernel.send(_LOCAL_DEFAULT_ROUTE)
        if error := struct.unpack_from("i", kernel.recv(1024), 16)[0]:
            raise OSError(f"the route cannot be added: {os.strerror(-error)}")
    with suppress(OSError):  # As in a container, an app may listen on port 80.
        Path("/proc/sys/net/ipv4/ip_unprivileged_port_start").write_text("0")
    return _namespace("net")


def _create_sockets(request: bytes, network: int) -> list[int]:
    try:
        _system_call("setns")(network, _NETWORK)
    finally:
        os.close(network)
    family, kind, count = _REQUEST.unpack(request)
    return [socket.socket(family, kind).detach() for _ in range(count)]


def _respond(search: socket.socket, create: Callable[..., Sequence[int]], *arguments: object) -> None:
    try:
        descriptors = create(*arguments)
    except OSError as error:
        search.send(re.sub(r"^\[Errno \d+\] ", "", str(error)).encode(errors="replace"))
        return
    socket.send_fds(search, [_DONE], descriptors)
    for descriptor in descriptors:
        os.close(descriptor)


def main(folder: Path) -> None:
    """Serve the search on standard input, until it closes that socket."""
    with socket.socket(fileno=0) as search, suppress(ConnectionError):
        _respond(search, _isolate, folder)
        while (message := socket.recv_fds(search, 4096, 1))[0]:
            request, networks, _, _ = message
            if networks:
                _respond(search, _create_sockets, request, networks[0])
            else:
                _respond(search, lambda: [_create_network()])


if __name__ == "__main__":
    main(Path(sys.argv[1]))
