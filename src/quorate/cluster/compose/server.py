"""The types that all images share.

A ``Server`` describes what a container would run. A ``Home`` is the folder of the Quorate member that replaces it.
"""

import itertools
import os
import re
import shutil
import tempfile
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cached_property
from pathlib import Path
from typing import ClassVar, Final, NamedTuple, Self

from quorate.cluster import launcher
from quorate.cluster.compose.container import Container
from quorate.cluster.compose.shell import Call
from quorate.cluster.data_dir import unavailable_reason
from quorate.cluster.member import MemberSpec
from quorate.cluster.services.seats import Seat
from quorate.cluster.services.table import properties_file
from quorate.runtime.net.container import MACHINE

_ROOT: Final = "root"


class NotAServerError(Exception):
    """Raised for a container that is not started. For an init job, ``calls`` contains the programs that it calls."""

    def __init__(self, reason: str, calls: Sequence[Call] = (), warning: str = "") -> None:
        super().__init__(reason)
        self.calls = calls
        self.warning = warning


class Stage(NamedTuple):
    """Provides folders, ports and options for new members. Except in a dry run, it uses the cluster's ``Site``."""

    folder: Callable[[str, int, str], str]
    free_port: Callable[[], int]
    temporary: bool = True
    safeguards: bool = False
    proxies: bool = False
    """Whether a database gets a proxy for fault rules."""
    is_dry_run: bool = False


@contextmanager
def dry_run_stage() -> Iterator[Stage]:
    """Yield a stage for members that are only checked, and never started."""
    with tempfile.TemporaryDirectory() as folder:
        yield Stage(lambda *_: tempfile.mkdtemp(dir=folder), itertools.count(1).__next__, is_dry_run=True)


class Home:
    """A member's folder. Its subfolder ``root`` stands for ``/``, and has copies of the files that the server reads."""

    def __init__(self, server: Server, number: int, stage: Stage) -> None:
        self.stage = stage
        self.number = number
        self.folder = stage.folder(server.service, number, server.container.name)
        self._server = server
        self._files = server.container.files
        self._written: dict[Path, bytes] = {}
        # Remove the copies from an earlier start, which may be stale.
        shutil.rmtree(Path(self.folder, _ROOT), ignore_errors=True)

    def path(self, name: str) -> str:
        return os.path.join(self.folder, name)

    def write(self, name: str, content: str | bytes) -> str:
        """Write a file that only the user can read, and return its path."""
        path = Path(self.folder, name)
        self._written[path] = content.encode(errors="surrogateescape") if isinstance(content, str) else content
        path.unlink(missing_ok=True)
        self.restore()
        return str(path)

    def write_properties(self, name: str, settings: Mapping[str, str]) -> str:
        """Write a Java properties file, and return its path.

        Keys with unusual characters are dropped. No real setting has such a key, and the server could parse it as a
        different key.
        """
        plain = {key: value for key, value in settings.items() if re.fullmatch(r"[\w.-]+", key, re.ASCII)}
        return self.write(name, properties_file(plain))

    def copy(self, path: str) -> str:
        """Copy a file of the container, or all files in a folder. Return the copy's path. Raises ConfigError."""
        for each in self._files.children(path) or [path]:
            self.write(_ROOT + self._files.absolute(each), self._files.read(each))
        return self.path(_ROOT + self._files.absolute(path))

    def with_files(self, member: MemberSpec, files: Mapping[str, str]) -> MemberSpec:
        """Add files that are written only if the cluster starts. ``restore`` covers them too."""
        self._written |= {
            Path(self.folder, name): text.encode(errors="surrogateescape") for name, text in files.items()
        }
        return member._replace(files={**member.files, **files})

    def restore(self) -> str:
        """Write the files that are missing, for example after the member has lost its disk."""
        for path, content in self._written.items():
            if not os.path.lexists(path):
                path.parent.mkdir(0o700, parents=True, exist_ok=True)
                path.touch(0o700, exist_ok=False)  # Executable, because it may be a permitted script.
                path.write_bytes(content)
        return ""

    def member(self, command: Sequence[str], ports: dict[str, int], client_port: int) -> MemberSpec:
        """Return the ``MemberSpec`` that runs ``command``.

        The member does not get the container's environment variables, because some variables make Python run code.
        """
        service, container = self._server.service, self._server.container
        own = [f"{container.network.address}:{port}" for port in ports.values()]
        return MemberSpec(
            service,
            self.number,
            self.folder,
            command,
            prepare=self.restore,
            ports=ports,
            endpoints={service: container.endpoint(client_port)} if client_port else {},
            container=container.name,
            network=container.network,
            named={address: address for address in own},
        )

    def database(self, inside: int, make: Callable[[int], MemberSpec]) -> MemberSpec:
        """Return the member of an SQL server. The argument ``inside`` is its port in the container.

        ``make`` takes a port, and returns a server that listens on that port of 127.0.0.1. A proxy listens on the
        container's address, and forwards connections to the server.
        """
        service, container = self._server.service, self._server.container
        port = container.published(inside) or self.stage.free_port()
        address, host = f"{MACHINE}:{port}", container.network.address
        # If the user's own database listens on this port on all interfaces, it also answers at the container's address.
        # The container's name must not lead clients to that database.
        named = {} if unavailable_reason(inside, host) else {f"{host}:{inside}": address}
        if not self.stage.proxies:
            return make(port)._replace(named=named)
        backend = self.stage.free_port()
        listeners = ",".join([address] if host == MACHINE else [*named, address])
        return make(backend)._replace(
            proxy=launcher.python("quorate.faults.proxy", service, listeners, f"{MACHINE}:{backend}"),
            ports={"server": port, "backend": backend},
            endpoints={service: address},
            polled_at=address,
            named=named,
        )


class Server(ABC):
    """The base class that turns a container into a member. Each family of images has a subclass.

    The constructor and all methods raise ConfigError for an invalid configuration.
    """

    STARTS: ClassVar[str]
    """A pattern for the image's programs that start the server."""
    SIGNATURE: ClassVar[str]
    """A pattern that shows that a script starts the server, even if the script cannot be evaluated."""
    TOOLS: ClassVar[str] = ""
    """A pattern for the image's other programs that a start script may call."""
    SHARES_CONTAINER: ClassVar[bool] = False
    """Whether one script may start several servers. This requires each call to have its own configuration."""
    WORKING_DIR: ClassVar[str] = "/"
    service: str
    id: int | None = None
    """The server's id, which becomes the member's number unless another member has it."""

    def __init__(self, container: Container, start: Call, tools: Sequence[Call]) -> None:
        """Read the configuration. Raises NotAServerError if the container must be skipped."""
        self.container = container

    @classmethod
    def is_start(cls, call: Call) -> bool:
        """Return whether the arguments of a call start the server. The call's program matches ``STARTS``."""
        return True

    def accept(self, call: Call) -> bool:
        """Apply an init job's call if it is supported and addressed to this server. Return whether it was applied."""
        return False

    def meet(self, servers: Sequence[Server]) -> None:
        """Receive all servers of the compose file, including this one. This is called before any member is created."""
        self.servers = servers

    def contacts(self) -> set[str]:
        """Return identifiers of this server's peers. Servers that share an identifier belong to the same cluster."""
        return set()

    @cached_property
    def cluster(self) -> list[Self]:
        """This server and the servers linked to it by ``contacts``, directly or indirectly. Call ``meet`` first."""
        others = {each: each.contacts() for each in self.servers if isinstance(each, type(self))}
        found = [self]
        for server in found:
            found += [each for each in others if each not in found and others[each] & others[server]]
        return found

    def seat(self, skipped: Collection[Seat]) -> Seat:
        """Return this server's ``Seat``: its id, role and voters. Call ``meet`` on all servers first.

        ``skipped`` contains the recorded seats of the servers that are not started this time.
        """
        return Seat()

    def recall(self, data_dir: str) -> None:
        """Read what earlier starts have left in the data folder. Call this after ``meet()`` and before ``member()``."""
        return

    @abstractmethod
    def member(self, home: Home) -> MemberSpec:
        """Write the server's configuration, check it, and return the member."""


def is_on(value: str) -> bool:
    """Return whether the value of an image's variable means yes."""
    return value.lower() in ("yes", "true", "1", "on")
