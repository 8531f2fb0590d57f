"""The data directory of ``quorate up``: its lock, the members' ports, and their configuration files.

Layout, version 4::

    quorate.json     the marker: the layout version, the ensembles' ports, and the members of the last start
    settings.json    the services, the chosen ports, ``--set`` and ``--security`` (``uniform.kept_options``)
    cluster.key      the key with which members authenticate each other
    redis.password   the generated password for ``--bind`` (``uniform.redis_password``)
    .quorate.lock    locked while ``quorate up`` or one of its members runs; contains the supervisor's PID
    .quorate.seal/   the proof that the folder is the user's own (``cluster.ownership``)
    .gitignore       makes Git ignore the whole folder, which has keys and passwords
    up.log           the output of a supervisor that was started with ``--detach``
    <service>/<n>/   a member's configuration, its data, its ``seat.json``, and its log in the file ``log``
    <service>/@<c>/  the same for the container ``c``, whose number may change when its compose file is edited
    containers.json  the containers' addresses (``compose.addresses``)

A non-empty directory without the marker, or with another layout, is never modified.
"""

import errno
import fcntl
import json
import os
import random
import socket
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple
from urllib.parse import quote

from quorate import __version__, formats
from quorate.cluster import ownership
from quorate.cluster.member import LOG, MemberSpec
from quorate.cluster.services import HOST, SERVICES, ClusterOptions, MemberLayout, default_services, seats
from quorate.common.time_units import SECOND
from quorate.errors import QuorateError, UnavailableError, UsageError
from quorate.runtime.disk.secret_files import describe_access_error, make_key
from quorate.runtime.process import syscalls

LAYOUT = 4
MARKER = "quorate.json"
LOCK = ".quorate.lock"
KEY = "cluster.key"
"""The key file that all services with a cluster key share."""
CONTROL = ".quorate.control"
"""The file that contains the path of the control socket of a running ``quorate up``."""
GIT_IGNORE = ".gitignore"
SUPERVISOR_LOG = "up.log"
MAX_NODES = 5
PORTS_SPANNED = max(offset for service in SERVICES.values() for offset in service.ports.values()) + MAX_NODES
"""The number of ports, from --port-base on, that one cluster may use."""

_IGNORED_ENTRIES = frozenset((ownership.SEAL, LOCK, CONTROL, MARKER + ".new", "lost+found"))
_FREE_RANGE = range(10_081, 32_000)
"""Browsers and Node's ``fetch`` refuse port 10080, and Linux's ephemeral ports begin at 32768."""
USUAL_BASE = 31_101
"""The preferred first port of a cluster that is started by hand. The documentation uses these addresses."""
_BASES = range(USUAL_BASE, _FREE_RANGE.start, -10 * -(-PORTS_SPANNED // 10))[1:]
"""The first ports of the other ranges. They do not overlap, so clusters that start together never share a port."""
_LOCK_WAIT = 12 * SECOND
_TRIES = 200
_USUAL_NODES = 3
_DEFAULT_OPTIONS = ClusterOptions()

Ports = dict[str, list[dict[str, int]]]
"""For each service, the ports of each member by name."""
_Pinned = dict[int, tuple[str, int, str]]
"""For each port that the user chose: the service, the index of the member, and the name of the port."""


class _Marker(NamedTuple):
    """The content of the marker file."""

    ports: Ports
    """The ports of the members that ``quorate.cluster.uniform`` produces."""
    started: Sequence[str] = ()
    """The ensembles of the last start."""
    members: Mapping[str, str] = {}
    """The members of the last start, each with the name of its container or ""."""


class DataFolder:
    """A locked data directory. Raises UsageError if it is in use, unusable, or not the user's own."""

    def __init__(self, path: str, options: ClusterOptions = _DEFAULT_OPTIONS) -> None:
        self.path = path
        self.options = options
        self._marker = os.path.join(path, MARKER)
        try:
            os.makedirs(path, exist_ok=True)
            entries = os.listdir(path)
        except FileExistsError:
            raise UsageError(f"{path} cannot be the data folder: it is a file") from None
        except OSError as error:
            raise UsageError(f"the data folder {path} cannot be used: {describe_access_error(path, error)}") from None
        own_entries = _IGNORED_ENTRIES | {GIT_IGNORE} if ownership.SEAL in entries else _IGNORED_ENTRIES
        if MARKER not in entries and not own_entries.issuperset(entries):
            raise UsageError(
                f"the data folder {path} is not empty and was not made by quorate; name another with --data-dir"
            )
        try:
            ownership.claim(path, options.temporary)
        except OSError as error:
            raise UsageError(f"the data folder {path} cannot be written: {_reason(error)}") from None
        _recorded(self._marker)  # Refuse another layout before the lock file is written.
        self.lock = self._lock()
        self.ports, _, self._members = _recorded(self._marker)
        self._started: list[str] = []
        self._spare_ports = reserved_ports()
        self._before = {name: [dict(member) for member in members] for name, members in self.ports.items()}

    def member(self, service: str, number: int) -> str:
        """Return a member's directory."""
        return os.path.join(self.path, service, str(number))

    def create_member(self, service: str, number: int, container: str = "") -> str:
        """Create a member's directory if necessary, and return it. Raises UsageError."""
        self._claim()
        folder = member_folder(self.path, f"{service}/{number}", container)
        try:
            os.makedirs(folder, exist_ok=True)
        except OSError as error:
            raise UsageError(f"the data folder {self.path} cannot be written: {_reason(error)}") from None
        return folder

    def write_file(self, name: str, text: str) -> None:
        """Atomically write a file in the data directory on behalf of a ``Producer``. Raises UsageError."""
        self._claim()
        try:
            _replace(os.path.join(self.path, name), text)
        except OSError as error:
            raise UsageError(f"the data folder {self.path} cannot be written: {_reason(error)}") from None

    def _claim(self) -> None:
        if not os.path.exists(self._marker):
            self.mark(())  # A later start would refuse a directory that has entries but no marker.

    def install(self, members: Sequence[MemberSpec]) -> None:
        """Record the members of this start, and write their ``files``. Raises UsageError."""
        self._members = {member.name: member.container for member in members}
        self.mark(self._started)
        try:
            for member in members:
                for name, text in member.files.items():
                    path = os.path.join(member.folder, name)
                    os.makedirs(os.path.dirname(path), exist_ok=True)
                    _replace(path, text)
        except OSError as error:
            raise UsageError(f"the data folder {self.path} cannot be written: {_reason(error)}") from None

    def reserve_port(self) -> int:
        """Return a free port that is not in ``self.ports``.

        The port is not saved for later starts. Raises UsageError.
        """
        taken = set(_all_ports(self.ports))
        for port in self._spare_ports:
            if port not in taken and not unavailable_reason(port, HOST):
                return port
        raise UsageError("no free port was found; stop some clusters")

    def choose_ports(
        self,
        nodes: int | None,
        base: int | None,
        first: int | None = None,
        *,
        sizes: Mapping[str, int | None] | None = None,
        fixed: Mapping[str, int] | None = None,
    ) -> list[str]:
        """Set ``self.ports``: from ``base`` if given, otherwise as recorded, otherwise to free ports.

        Args:
            nodes: The number of members per service. None means as recorded, or three.
            base: The port number from which all ports are derived, or None.
            first: The preferred start of the free ports.
            sizes: The services to start (by default all), each with its number of members, or None for ``nodes``.
            fixed: The first member's port by endpoint. The other members get the ports that follow it, unless they
                have an entry such as ``kafka/2``.

        Returns:
            One message for each recorded port that had to change, and one if the ports from ``first`` are unavailable.

        Raises:
            UsageError: A port of ``base`` or ``fixed`` is in use, or a service's data is for a different cluster size.
        """
        counts = self._counts(nodes, dict.fromkeys(default_services()) if sizes is None else sizes)
        pinned = self._pinned(fixed or {}, counts)
        messages: list[str] = []
        if base is not None:
            self.ports = _from_base(base, counts)
        elif not self.ports:
            self.ports, messages = _free_ports(counts, first, self.options.bind)
        for name, count in counts.items():
            self.ports[name] = [*self.ports.get(name, []), *({} for _ in range(count))][:count]
        for port, (name, number, key) in pinned.items():
            self.ports[name][number][key] = port
        if base is None:
            return messages + self._complete(pinned)
        ports = list(_all_ports(self.ports))
        for port in ports:
            reason = None if port in pinned else unavailable_reason(port, HOST, self.options.bind)
            reason = "it is also given with --port" if ports.count(port) > 1 else reason
            if reason:
                way_out = "free it, choose another base, or pass --unset port-base"
                raise UsageError(f"port {port} of --port-base {base} is unavailable: {reason}; {way_out}")
        return []

    def _counts(self, nodes: int | None, sizes: Mapping[str, int | None]) -> dict[str, int]:
        """Return the number of members of each service. Raises UsageError if a number conflicts with existing data."""
        recorded = {name: len(members) for name, members in self.ports.items()}
        usual = nodes or max(recorded.values(), default=_USUAL_NODES)
        counts = {}
        for name, service in SERVICES.items():
            if service.optional and name not in sizes and name not in recorded:
                continue
            explicit_count, before = (sizes[name] or nodes) if name in sizes else None, recorded.get(name)
            count = counts[name] = explicit_count or before or usual
            reason = self._conflict(name, count) if name in sizes else ""
            if reason and before and count != before:
                option = f"--services {name}={before}" if sizes[name] else f"--nodes {before}"
                raise UsageError(
                    f"{name} in the data folder {self.path} holds an ensemble of {before}; start it with {option}"
                    " or name another folder with --data-dir"
                )
            if reason:
                raise UsageError(reason)
        return counts

    def _conflict(self, service: str, count: int) -> str:
        by_folder = {self.member(service, number): seats.numbered(number, count) for number in range(1, count + 1)}
        removed = [self.member(service, number) for number in range(count + 1, MAX_NODES + 1)]
        return seats.conflict(service, by_folder, removed)

    def _pinned(self, fixed: Mapping[str, int], counts: Mapping[str, int]) -> _Pinned:
        """Assign the ports that the user chose to the members. Raises UsageError if a port is unavailable."""
        pinned: _Pinned = {}
        unused = {key for key in fixed if "/" in key}
        for name, service in SERVICES.items():
            for endpoint, key in service.endpoints.items():
                # If several endpoints share a port by default, the first one keeps that port's name.
                owner = next(other for other, shared in service.endpoints.items() if shared == key)
                for number in range(counts.get(name, 0)):
                    port = fixed.get(f"{endpoint}/{number + 1}") or (endpoint in fixed and fixed[endpoint] + number)
                    unused.discard(f"{endpoint}/{number + 1}")
                    if not port:
                        continue
                    if port in pinned:
                        reason: str | None = f"it is also given to {pinned[port][0]}/{pinned[port][1] + 1}"
                    else:
                        reason = unavailable_reason(port, self.options.bind)
                    if reason:
                        raise UsageError(
                            f"port {port} for {endpoint} (member {number + 1}) is unavailable: {reason}; "
                            f"free it, or choose another with --port {endpoint}=PORT"
                        )
                    pinned[port] = name, number, key if endpoint == owner else endpoint
        if unused:
            raise UsageError(f"--port {min(unused)}: there is no such member; raise the number in --services")
        return pinned

    def layout(self, service: str, number: int, started: Iterable[str]) -> MemberLayout:
        """Return the inputs for a member's configuration."""
        folder, key = os.path.abspath(self.member(service, number)), os.path.join(os.path.abspath(self.path), KEY)
        return MemberLayout(
            number, folder, self.ports[service], self.ports, self._moved(), key, tuple(started), self.options
        )

    def mark(self, started: Iterable[str]) -> None:
        """Write the marker file, listing the ``started`` services. Raises UsageError."""
        self._started = started = list(started)
        marker = {
            "layout": LAYOUT,
            "written_by": f"quorate {__version__}",
            "started": started,
            "ports": self.ports,
            "members": self._members,
        }
        try:
            _replace(self._marker, json.dumps(marker, indent=2) + "\n")
        except OSError as error:
            raise UsageError(f"the data folder {self.path} cannot be written: {_reason(error)}") from None

    def write(self, started: Iterable[str] = tuple(default_services())) -> None:
        """Write the marker and every member's configuration."""
        started = tuple(started)
        self.mark(started)
        try:
            key = os.path.join(os.path.abspath(self.path), KEY)
            if not os.path.exists(key):
                make_key(key)
            texts = {}
            # Generate all files before writing any, because some depend on what other members have written.
            for name, service in SERVICES.items():
                if (self.options.temporary or service.optional) and name not in started:
                    # Skip a service that is not started. Its files would only record changed ports for a later start,
                    # which is unnecessary if the cluster is temporary or the service is optional.
                    continue
                for number in range(1, len(self.ports[name]) + 1):
                    folder = self.member(name, number)
                    os.makedirs(folder, exist_ok=True)
                    for file, text in self._files(name, number, started).items():
                        texts[os.path.join(folder, file)] = text
            for path, text in texts.items():
                _replace(path, text)
            # The files now have the new ports, and a second call must not remap them again.
            self._before = {name: [dict(member) for member in members] for name, members in self.ports.items()}
        except OSError as error:
            raise UsageError(f"the data folder {self.path} cannot be written: {_reason(error)}") from None

    def write_member(self, service: str, number: int, started: Iterable[str]) -> None:
        """Write one member's configuration again. Raises OSError or UsageError."""
        folder = self.member(service, number)
        os.makedirs(folder, exist_ok=True)
        for file, text in self._files(service, number, tuple(started)).items():
            _replace(os.path.join(folder, file), text)

    def _files(self, service: str, number: int, started: Sequence[str]) -> dict[str, str]:
        files = dict(SERVICES[service].files(self.layout(service, number, started)))
        if service in started:
            files[seats.FILE] = seats.numbered(number, len(self.ports[service])).encode()
        return files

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
            with suppress(FileExistsError), open(os.path.join(self.path, GIT_IGNORE), "xb") as patterns:
                patterns.write(b"*\n")
            lock = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o644)
        except OSError as error:
            raise UsageError(f"the data folder {self.path} cannot be written: {_reason(error)}") from None
        deadline = time.monotonic() + _LOCK_WAIT / SECOND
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

    def _complete(self, pinned: _Pinned) -> list[str]:
        """Replace recorded ports that are now in use, and add ports for members that are new to the directory."""
        changes = []
        kept = set(_all_ports(self.ports))
        bind = self.options.bind
        for name, service in SERVICES.items():
            for number, ports in enumerate(self.ports.get(name, ()), 1):
                for port in list({**service.ports, **ports}):
                    before = ports.get(port)
                    reason = None if before is None else unavailable_reason(before, HOST, bind)
                    if before in pinned:
                        reason = None if pinned[before] == (name, number - 1, port) else "it is given with --port"
                    if before is None or reason:
                        ports[port] = _free_port(kept, bind)
                        kept.add(ports[port])
                    if reason:
                        changes.append(
                            f"{name}/{number}: the {port} port {before} is unavailable ({reason}); it is now "
                            f"{ports[port]}"
                        )
        return changes


def refuse_foreign(path: str) -> None:
    """Raise UsageError if ``path`` is a data directory, but not the user's own. Call this before reading from it."""
    if _was_used(path):
        ownership.require(path)


def adopt(path: str) -> None:
    """Mark ``path`` as trusted by the user (``--adopt``), if it is a data directory. Raises UsageError."""
    try:
        if _was_used(path):
            ownership.adopt(path)
    except OSError as error:
        raise UsageError(f"the data folder {path} cannot be written: {_reason(error)}") from None


def _was_used(path: str) -> bool:
    return any(os.path.lexists(os.path.join(path, name)) for name in (MARKER, MARKER + ".new", CONTROL, LOCK))


def copy_with_owners(paths: Iterable[str], folder: str) -> None:
    """Copy files and folders, which may belong to the user of a database server. Raises UsageError."""
    import subprocess  # Only the search needs it, and every command loads this module.

    copy = subprocess.run(["cp", "-a", "--", *paths, folder], capture_output=True, text=True)
    if copy.returncode:
        raise UsageError(f"{folder} cannot be filled: {copy.stderr.strip()}")


def container_folder(path: str, service: str, container: str) -> str:
    """Return a container's directory in the data directory ``path``."""
    return os.path.join(path, service, f"@{quote(container, safe='')}")


def member_folder(path: str, name: str, container: str) -> str:
    """Return the directory of a member such as ``kafka/1``. ``container`` is "" unless it comes from a container."""
    return container_folder(path, name.partition("/")[0], container) if container else os.path.join(path, name)


def recorded_ports(path: str) -> Ports:
    """Return the ports of a data directory without locking it. Services that were not started have no members.

    Raises:
        UsageError: The directory has no valid marker.
    """
    ports, started, _ = _recorded(os.path.join(path, MARKER))
    if not ports:
        raise UsageError(f"{path} is not a data folder of `quorate up`; name one with --data-dir")
    return {
        name: ports.get(name, []) if name in started else []
        for name in SERVICES
        if name in ports or not SERVICES[name].optional
    }


def recorded_members(path: str) -> Mapping[str, str]:
    """Return the members of the last start, each with its container's name. Raises UsageError without a marker."""
    marker = os.path.join(path, MARKER)
    if not os.path.exists(marker):
        raise UsageError(f"{path} is not a data folder of `quorate up`; name one with --data-dir")
    return _recorded(marker).members


def log_files(path: str) -> dict[str, str]:
    """Return the path of each member's log, by member name. The log of a detached supervisor has the key ``up``."""
    own = os.path.join(path, SUPERVISOR_LOG)
    members = recorded_members(path)
    logs = {name: os.path.join(member_folder(path, name, container), LOG) for name, container in members.items()}
    return {"up": own, **logs} if os.path.exists(own) else logs


def wait_until_unlocked(path: str, seconds: float, stop: Callable[[], object] = lambda: None) -> None:
    """Wait until the supervisor of a data directory and all its members have exited. Raises QuorateError.

    ``stop`` is called once the lock file is open, because a temporary cluster deletes that file when it stops.
    """
    with open(os.path.join(path, LOCK), "rb") as lock:
        stop()
        deadline = time.monotonic() + seconds
        while True:
            try:
                fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
                return
            except BlockingIOError:
                if time.monotonic() > deadline:
                    raise QuorateError(f"the data folder {path} is still in use after {seconds:g} s") from None
            time.sleep(0.01)


def _recorded(marker: str) -> _Marker:
    """Return the marker's content, which is empty if it does not exist. Raises UsageError."""
    try:
        with open(marker, "rb") as file:
            found = json.loads(file.read(1 << 20))
        layout = found["layout"]
        formats.check_version(marker, layout, LAYOUT)
        if layout == LAYOUT:
            members = {**found.get("members", {})}
            for service, number in (name.split("/") for name in members):
                # Validate the names, because they are used in paths.
                if service not in SERVICES or not number.isdigit():
                    raise ValueError(members)
            return _Marker(_checked(found["ports"]), list(found["started"]), members)
    except FileNotFoundError:
        return _Marker({})
    except OSError as error:
        raise UsageError(f"{marker} cannot be read: {_reason(error)}") from None
    except ValueError, KeyError, TypeError, AttributeError:
        raise UsageError(f"{marker} is damaged, so its members' ports are unknown") from None
    raise UsageError(f"{marker} has layout {layout!r}, expected {LAYOUT}; name another folder with --data-dir")


def _all_ports(ports: Ports) -> Iterable[int]:
    return (port for members in ports.values() for member in members for port in member.values())


def _checked(found: Any) -> Ports:
    """Validate the ports from a marker. Raises ValueError."""
    numbers: list[Any] = [port for members in found.values() for member in members for port in member.values()]
    if not all(isinstance(port, int) and 1 <= port <= 65535 for port in numbers):
        raise ValueError(found)
    ports: Ports = {name: [{**member} for member in members] for name, members in found.items()}
    if ports and not numbers:
        raise ValueError(found)
    return ports


def _from_base(base: int, counts: Mapping[str, int]) -> Ports:
    return {
        name: [
            {port: base + offset + number for port, offset in service.ports.items()} for number in range(counts[name])
        ]
        for name, service in SERVICES.items()
        if name in counts
    }


def _free_ports(counts: Mapping[str, int], first: int | None, bind: str) -> tuple[Ports, list[str]]:
    """Find a free range of ports, preferably starting at ``first``. Return the ports, and messages for the user.

    There is a message if the range at ``first`` is unavailable. If no range is free, the returned ports are empty, and
    the caller chooses them one by one.
    """
    messages: list[str] = []
    for base in ([] if first is None else [first]) + random.SystemRandom().sample(_BASES, len(_BASES)):
        found = _from_base(base, counts)
        reason = _reserve(base, found, bind)
        if not reason:
            return found, messages
        if base == first:
            messages.append(
                f"the default ports from {first} are unavailable ({reason}); "
                f"this data folder keeps other ports until it is started with --port-base {first}"
            )
    return {}, messages


def reserved_ports() -> Iterator[int]:
    """Reserve a range of ports for this process and yield its ports, then continue with another range."""
    for base in random.SystemRandom().sample(_BASES, len(_BASES)):
        if not _reserve(base, {}, HOST):
            yield from range(base, base + PORTS_SPANNED)


def avoid_ports(ports: Collection[int]) -> None:
    """Reserve the ranges that contain these ports, so that no cluster picks those ranges while this process runs.

    A range that another process has reserved is avoided only until that process exits.
    """
    for base in _BASES:
        if any(base <= port < base + PORTS_SPANNED for port in ports):
            _reserve(base, {}, HOST)


def _reserve(base: int, ports: Ports, bind: str) -> str | None:
    """Reserve the ports from ``base`` on until this process exits. Return the reason if that fails, otherwise None.

    Until the members listen, their ports look free to other clusters that start at the same time. The lock is the UDP
    port ``base``: unlike a file, it is the same for all users, and leaves nothing behind.
    """
    with socket.socket(type=socket.SOCK_DGRAM) as lock:
        try:
            lock.bind((HOST, base))
            # A socket that is connected to itself receives nothing from others.
            lock.connect((HOST, base))
        except OSError as error:
            return "another `quorate up` has reserved them" if error.errno == errno.EADDRINUSE else _reason(error)
        for port in _all_ports(ports):
            if reason := unavailable_reason(port, HOST, bind):
                return f"port {port}: {reason}"
        lock.detach()
    return None


def _free_port(excluded: set[int], bind: str) -> int:
    pick = random.SystemRandom()
    for _ in range(_TRIES):
        port = pick.choice(_FREE_RANGE)
        if port not in excluded and not unavailable_reason(port, HOST, bind):
            return port
    raise UsageError("no free port was found; name some with --port-base")


def unavailable_reason(port: int, *hosts: str) -> str | None:
    """Return the reason why a server could not listen on ``port`` at one of ``hosts``, or None if it could."""
    for host in dict.fromkeys(hosts):
        with socket.socket() as probe:
            # Servers set this too, so that connections in TIME_WAIT do not count.
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                syscalls.check_port(host, port)
                probe.bind((host, port))
                probe.listen(1)
            except OSError as error:
                return _reason(error)
    return None


def _owner(lock: int) -> int:
    """Return the PID of the live supervisor that holds the lock, or 0."""
    text = os.pread(lock, 32, 0).strip()
    if not text.isdigit():
        return 0
    try:
        os.kill(int(text), 0)
    except ProcessLookupError:
        return 0
    except PermissionError, OverflowError:
        pass
    return int(text)


def _replace(path: str, text: str) -> None:
    """Write a file so that a crash leaves either the old or the new content."""
    new = path + ".new"
    with open(new, "w", encoding="utf-8", errors="surrogateescape") as file:
        file.write(text)
        file.flush()
        syscalls.fsync(file.fileno())
    os.replace(new, path)


def _reason(error: OSError) -> str:
    return (error.strerror or str(error)).lower()
