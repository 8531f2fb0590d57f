"""The data directory of ``quorate up``: its lock, the members' ports, and their configuration files.

Layout, version 3::

    quorate.json     the marker: the layout version, all members' ports, and the services started last
    cluster.key      the key with which members authenticate each other
    .quorate.lock    locked while ``quorate up`` or one of its members runs; contains the supervisor's PID
    <service>/<n>/   a member's configuration, its data, and its log in the file ``log``

Versions 1 and 2 named the ports differently, and are migrated. A service that is new to the directory gets free ports.

A non-empty directory without the marker is never modified.
"""

import errno
import fcntl
import json
import os
import random
import socket
import tempfile
import time
from collections.abc import Iterable
from typing import Any

from quorate import __version__
from quorate.cluster.services import HOST, SERVICES, MemberLayout
from quorate.errors import UnavailableError, UsageError
from quorate.runtime.disk.secret_files import describe_access_error, make_key
from quorate.runtime.process import syscalls

LAYOUT = 3
MARKER = "quorate.json"
LOCK = ".quorate.lock"
KEY = "cluster.key"
"""The key file that all services with a cluster key share."""
CONTROL = ".quorate.control"
"""The file that contains the path of the control socket of a running ``quorate up``."""
MAX_NODES = 5
PORTS_SPANNED = max(offset for service in SERVICES.values() for offset in service.ports.values()) + MAX_NODES
"""The number of ports, from --port-base on, that one cluster may use."""

_IGNORED_ENTRIES = frozenset((LOCK, CONTROL, MARKER + ".new", "lost+found"))
_LAYOUT_2_NAMES = {
    "client": ("zookeeper", "client"),
    "quorum": ("zookeeper", "quorum"),
    "election": ("zookeeper", "election"),
    "admin": ("zookeeper", "admin"),
    "kv": ("kv", "client"),
    "peer": ("kv", "peer"),
    "registry": ("kv", "http"),
}
_FREE_RANGE = range(10_000, 32_000)
"""This range is below Linux's ephemeral ports (net.ipv4.ip_local_port_range starts at 32768)."""
USUAL_BASE = 31_101
"""The preferred first port of a cluster that is started by hand. The documentation uses these addresses."""
_LOCK_WAIT_SECONDS = 12.0
_TRIES = 200

Ports = dict[str, list[dict[str, int]]]
"""For each service, the ports of each member by name."""


class DataFolder:
    """A locked data directory. Raises UsageError if it is in use, unusable, or was not created by Quorate."""

    def __init__(self, path: str) -> None:
        self.path = path
        self._marker = os.path.join(path, MARKER)
        try:
            os.makedirs(path, exist_ok=True)
            entries = os.listdir(path)
        except FileExistsError:
            raise UsageError(f"{path} cannot be the data folder: it is a file") from None
        except OSError as error:
            raise UsageError(f"the data folder {path} cannot be used: {describe_access_error(path, error)}") from None
        if MARKER not in entries and not _IGNORED_ENTRIES.issuperset(entries):
            raise UsageError(
                f"the data folder {path} is not empty and was not made by quorate; name another with --data-dir"
            )
        self.lock = self._lock()
        self.ports, _ = _recorded(self._marker)
        self._before = {name: [dict(member) for member in members] for name, members in self.ports.items()}

    @property
    def nodes(self) -> int:
        """The number of members per service, or 0 until the ports have been chosen."""
        return max((len(members) for members in self.ports.values()), default=0)

    def member(self, service: str, number: int) -> str:
        """Return a member's directory."""
        return os.path.join(self.path, service, str(number))

    def choose_ports(self, nodes: int | None, base: int | None, first: int | None = None) -> list[str]:
        """Set ``self.ports``: from ``base`` if given, otherwise as recorded, otherwise to free ports.

        Args:
            nodes: The number of members per service. None means as recorded, or three.
            base: The port number from which all ports are derived, or None.
            first: The preferred start of the free ports.

        Returns:
            One message for each recorded port that had to change.

        Raises:
            UsageError: A port of ``base`` is in use, or the directory holds a cluster of another size.
        """
        recorded = self.nodes
        if nodes is None:
            nodes = recorded or 3
        if recorded and recorded != nodes:
            raise UsageError(
                f"the data folder {self.path} holds an ensemble of {recorded}; start it with --nodes {recorded}"
                " or name another folder with --data-dir"
            )
        if base is not None:
            self.ports = _from_base(base, nodes)
            for port in _all_ports(self.ports):
                reason = _unavailable_reason(port)
                if reason:
                    raise UsageError(f"port {port} of --port-base {base} is unavailable: {reason}")
            return []
        if not recorded:
            self.ports = _free_ports(nodes, first)
            return []
        return self._complete(nodes)

    def mark(self, started: Iterable[str]) -> None:
        """Write the marker file, listing the ``started`` services. Raises UsageError."""
        marker = {
            "layout": LAYOUT,
            "written_by": f"quorate {__version__}",
            "started": list(started),
            "ports": self.ports,
        }
        try:
            _replace(self._marker, json.dumps(marker, indent=2) + "\n")
        except OSError as error:
            raise UsageError(f"the data folder {self.path} cannot be written: {_reason(error)}") from None

    def write(self, started: Iterable[str] = tuple(SERVICES)) -> None:
        """Write the marker and every member's configuration."""
        started = tuple(started)
        self.mark(started)
        try:
            key = os.path.join(os.path.abspath(self.path), KEY)
            if not os.path.exists(key):
                make_key(key)
            moved = self._moved()
            texts = {}
            # Generate all files before writing any, because some depend on what other members have written.
            for name, service in SERVICES.items():
                for number in range(1, self.nodes + 1):
                    folder = self.member(name, number)
                    os.makedirs(folder, exist_ok=True)
                    layout = MemberLayout(
                        number, os.path.abspath(folder), self.ports[name], self.ports, moved, key, started
                    )
                    for file, text in service.files(layout).items():
                        texts[os.path.join(folder, file)] = text
            for path, text in texts.items():
                _replace(path, text)
            # The files now have the new ports, and a second call must not remap them again.
            self._before = {name: [dict(member) for member in members] for name, members in self.ports.items()}
        except OSError as error:
            raise UsageError(f"the data folder {self.path} cannot be written: {_reason(error)}") from None

    def _moved(self) -> dict[int, int]:
        """Return the ports that have changed since the last start, mapping old to new."""
        moved: dict[int, int] = {}
        for name, members in self._before.items():
            for before, now in zip(members, self.ports.get(name, []), strict=False):
                moved |= {port: now[of] for of, port in before.items() if now.get(of, port) != port}
        return moved

    def _lock(self) -> int:
        path = os.path.join(self.path, LOCK)
        try:
            lock = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o644)
        except OSError as error:
            raise UsageError(f"the data folder {self.path} cannot be written: {_reason(error)}") from None
        deadline = time.monotonic() + _LOCK_WAIT_SECONDS
        while True:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                break
            except OSError as error:
                if error.errno not in (errno.EWOULDBLOCK, errno.EACCES):
                    os.close(lock)
                    raise UsageError(f"the data folder {self.path} cannot be locked: {_reason(error)}") from None
            owner = _owner(lock)
            if owner or time.monotonic() > deadline:
                os.close(lock)
                by = f" by process {owner}" if owner else ""
                raise UnavailableError(f"the data folder {self.path} is already in use{by}")
            # The supervisor is gone. Its orphaned members hold the lock until they exit, which is soon.
            time.sleep(0.01)
        try:
            os.ftruncate(lock, 0)
            os.pwrite(lock, f"{os.getpid()}\n".encode(), 0)
        except OSError as error:
            os.close(lock)
            raise UsageError(f"the data folder {self.path} cannot be written: {_reason(error)}") from None
        return lock

    def _complete(self, nodes: int) -> list[str]:
        """Replace recorded ports that are now in use, and add ports for services that are new to the directory."""
        changes = []
        kept = set(_all_ports(self.ports))
        for name, service in SERVICES.items():
            members = self.ports.setdefault(name, [])
            members += [{} for _ in range(nodes - len(members))]
            for number, ports in enumerate(members, 1):
                for port in service.ports:
                    before = ports.get(port)
                    reason = "" if before is None else _unavailable_reason(before)
                    if before is None or reason:
                        ports[port] = _free_port(kept)
                        kept.add(ports[port])
                    if reason:
                        changes.append(
                            f"{name}/{number}: the {port} port {before} is unavailable ({reason}); it is now "
                            f"{ports[port]}"
                        )
        return changes


def recorded_ports(path: str) -> Ports:
    """Return the ports of a data directory without locking it. Services that were not started have no members.

    Raises:
        UsageError: The directory has no valid marker.
    """
    ports, started = _recorded(os.path.join(path, MARKER))
    if not ports:
        raise UsageError(f"{path} is not a data folder of `quorate up`; name one with --data-dir, or addresses")
    return {name: ports.get(name, []) if name in started else [] for name in SERVICES}


def _recorded(marker: str) -> tuple[Ports, Iterable[str]]:
    """Return the marker's ports and started services, which are empty for a new directory. Raises UsageError."""
    try:
        with open(marker, "rb") as file:
            found = json.loads(file.read(1 << 20))
        layout = found["layout"]
        if layout == LAYOUT:
            return _checked(found["ports"]), list(found.get("started", SERVICES))
        if layout in (1, 2):
            return _checked(_renamed(found["zookeeper" if layout == 1 else "members"])), SERVICES
    except FileNotFoundError:
        return {}, ()
    except OSError as error:
        raise UsageError(f"{marker} cannot be read: {_reason(error)}") from None
    except (ValueError, KeyError, TypeError, AttributeError):
        raise UsageError(f"{marker} is damaged, so its members' ports are unknown") from None
    raise UsageError(f"{marker} has layout {layout!r}, but this quorate knows {LAYOUT} only")


def _all_ports(ports: Ports) -> Iterable[int]:
    return (port for members in ports.values() for member in members for port in member.values())


def _checked(found: Any) -> Ports:
    """Validate the ports from a marker. Raises ValueError."""
    numbers: list[Any] = [port for members in found.values() for member in members for port in member.values()]
    if not all(isinstance(port, int) and 1 <= port <= 65535 for port in numbers):
        raise ValueError(found)
    ports: Ports = {name: [{**member} for member in members] for name, members in found.items()}
    if len({len(members) for members in ports.values()} - {0}) != 1:
        raise ValueError(found)
    return ports


def _renamed(members: list[dict[str, int]]) -> Ports:
    """Convert the port names of layouts 1 and 2."""
    ports: Ports = {}
    for member in members:
        added: dict[str, dict[str, int]] = {}
        for name, port in member.items():
            service, own = _LAYOUT_2_NAMES[name]
            added.setdefault(service, {})[own] = port
        for service, named in added.items():
            ports.setdefault(service, []).append(named)
    if any(member.keys() != SERVICES["zookeeper"].ports.keys() for member in ports["zookeeper"]):
        raise ValueError(members)
    return ports


def _from_base(base: int, nodes: int) -> Ports:
    return {
        name: [{port: base + offset + number for port, offset in service.ports.items()} for number in range(nodes)]
        for name, service in SERVICES.items()
    }


def _free_ports(nodes: int, first: int | None) -> Ports:
    pick = random.SystemRandom()
    for attempt in range(_TRIES):
        base = pick.randrange(_FREE_RANGE.start // 100, _FREE_RANGE.stop // 100 - 1) * 100 + 1
        if first is not None and not attempt:
            base = first
        found = _from_base(base, nodes)
        if _reserved(base) and not any(_unavailable_reason(port) for port in _all_ports(found)):
            return found
    raise UsageError("no free ports were found; name some with --port-base")


def _reserved(base: int) -> bool:
    """Try to reserve the ports from ``base`` on, with a lock that lasts until this process exits.

    Until the members listen, the ports look free to other clusters that start at the same time.
    """
    try:
        lock = os.open(
            os.path.join(tempfile.gettempdir(), f"quorate-ports-{base}"), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o666
        )
    except OSError:
        return False
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        os.close(lock)
        return False
    return True


def _free_port(excluded: set[int]) -> int:
    pick = random.SystemRandom()
    for _ in range(_TRIES):
        port = pick.choice(_FREE_RANGE)
        if port not in excluded and not _unavailable_reason(port):
            return port
    raise UsageError("no free port was found; name some with --port-base")


def _unavailable_reason(port: int) -> str:
    """Return the reason why a server could not listen on ``port``, or "" if it could."""
    with socket.socket() as probe:
        # Servers set this too, so that connections in TIME_WAIT do not count.
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            syscalls.check_port(HOST, port)
            probe.bind((HOST, port))
            probe.listen(1)
        except OSError as error:
            return _reason(error)
    return ""


def _owner(lock: int) -> int:
    """Return the PID of the live supervisor that holds the lock, or 0."""
    text = os.pread(lock, 32, 0).strip()
    if not text.isdigit():
        return 0
    try:
        os.kill(int(text), 0)
    except ProcessLookupError:
        return 0
    except (PermissionError, OverflowError):
        pass
    return int(text)


def _replace(path: str, text: str) -> None:
    """Write a file so that a crash leaves either the old or the new content."""
    new = path + ".new"
    with open(new, "w", encoding="utf-8") as file:
        file.write(text)
        file.flush()
        syscalls.fsync(file.fileno())
    os.replace(new, path)


def _reason(error: OSError) -> str:
    return (error.strerror or str(error)).lower()
