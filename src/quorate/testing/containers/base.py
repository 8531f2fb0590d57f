"""The interface that all containers of testcontainers share."""

import os
import re
import shlex
import warnings
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from types import TracebackType
from typing import Any, ClassVar, Final, NoReturn, Self

from quorate.cluster.messages import MemberStatus
from quorate.cluster.services import HOST
from quorate.common import user_files
from quorate.common.address import split_host_port
from quorate.errors import ConfigError, UsageError
from quorate.testing.cluster import Cluster

_ASSIGNMENT: Final = re.compile(r"(?:export\s+)?(\w+)\s*=\s*(.*)")

_NO_NETWORK: Final = "the server listens on loopback, where containers cannot reach it; use an image"
NO_FILES: Final = "there is no container; use a compose file, or Cluster with a specification's config"
_NO_DOCKER: Final = "there is no container; the property cluster has the helpers and the process"
NO_WAIT: Final = "start() returns once the server is serving"


def unsupported(name: str, reason: str) -> Callable[..., NoReturn]:
    return lambda self, *_, **__: self._refuse(f"{name}()", reason)


def without_effect(name: str, reason: str = "there is no container") -> Callable[..., Any]:
    def method(self: Container, *_: object, **__: object) -> object:
        self._warn(f"{name}()", reason)
        return self

    return method


class Container:
    """One server, with the interface of testcontainers' ``DockerContainer``.

    Some options make sense only for a real container. Such an option causes a ``UserWarning`` if a test can work
    without it, and a ``UsageError`` otherwise.
    """

    _kind: ClassVar[str]
    """The name with which messages begin."""
    _noun: ClassVar[str] = "server"

    def __init__(
        self,
        image: str,
        port: int,
        env: Mapping[str, object] | None,
        ports: Iterable[int | str] | None,
        options: Mapping[str, object],
        depth: int = 2,
    ) -> None:
        """Keep the options that all containers have. ``depth`` is the number of constructors below the user's code."""
        self.image = image
        self.port = port
        self.env = dict(env or {})
        self._host_port: int | None = None
        self._cluster: Cluster | None = None
        self._check_ports(ports or (), depth + 1)
        self._check_docker_options(options, depth + 1)

    def _warn(self, what: str, reason: str = "there is no container", depth: int = 1) -> None:
        """Warn that an option has no effect. ``depth`` is the number of frames from the caller to the user's code."""
        warnings.warn(f"{self._kind}: {what} has no effect: {reason}", stacklevel=depth + 2)

    def _refuse(self, what: str, reason: str) -> NoReturn:
        raise UsageError(f"{self._kind}: {what} is not supported: {reason}")

    # ---- Before the start

    def with_env(self, key: str, value: object) -> Self:
        """Set a variable for the next start. It means what it means in the image."""
        self.env[key] = value
        return self

    def with_envs(self, **variables: object) -> Self:
        """Set several variables."""
        self.env.update(variables)
        return self

    def with_env_file(self, env_file: str | os.PathLike[str]) -> Self:
        """Set the variables of a file with ``NAME=VALUE`` lines. Raises ConfigError for any other syntax."""
        path = os.fspath(env_file)
        for number, line in enumerate(map(str.strip, user_files.read_text(path).split("\n")), 1):
            if line and not line.startswith("#"):
                try:
                    self.with_env(*_assignment(line))
                except ValueError:
                    raise ConfigError("expected NAME=VALUE on one line, without ${…}", path, number) from None
        return self

    def with_bind_ports(self, container: int | str, host: int | str | None = None) -> Self:
        """Make the server listen on a fixed port. ``host`` is the port number on this machine.

        This has an effect only if ``container`` equals ``self.port``.
        """
        if self._port_number(container) == self.port:
            self._host_port = self._port_number(host) if host else None
        self._check_ports([container])
        return self

    def with_exposed_ports(self, *ports: int | str) -> Self:
        """Warn of each port other than ``port``, which is always exposed."""
        self._check_ports(ports)
        return self

    def _check_ports(self, ports: Iterable[int | str], depth: int = 2) -> None:
        for port in ports:
            if self._port_number(port) != self.port:
                self._warn(f"the port {port}", f"the {self._noun} has only the port {self.port}", depth)

    def maybe_emulate_amd64(self) -> Self:
        """Return the server unchanged. It needs no emulation."""
        return self

    def with_kwargs(self, **kwargs: object) -> Self:
        """Warn of each of Docker's options. Raises UsageError for networks, volumes and files."""
        self._check_docker_options(kwargs)
        return self

    def configure(self) -> None:
        """Do nothing. ``start`` calls this first, so that a subclass can set variables."""

    def _configure(self) -> None:
        """Do nothing. Like ``configure``, this is a hook for subclasses. All testcontainers classes have it."""

    # ---- Life cycle

    def start(self, timeout: float = 30) -> Self:
        """Start an empty server, and return once it is serving.

        Raises:
            UsageError: A variable is invalid, or the server is running already.
            ClusterError: The server did not start within ``timeout`` seconds, or cannot start.
        """
        if self._cluster is not None and self._cluster.running:
            raise UsageError(f"{self._kind}: the {self._noun} is already running")
        self.configure()
        self._configure()
        self._cluster = self._start(timeout)
        return self

    def _start(self, timeout: float) -> Cluster:
        raise NotImplementedError

    def stop(self, force: bool = True, delete_volume: bool = True) -> None:
        """Kill the server and delete its data, if it is running. Other values than the defaults give a warning."""
        if not (force and delete_volume):
            self._warn("an argument of stop()", f"the {self._noun} is always killed, and its data is deleted")
        if self._cluster is not None:
            self._cluster.close()

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Stop the server. Raises AssertionError if a fault rule never fired."""
        try:
            if error is None and self._cluster is not None and (failure := self._cluster._end_rules()):
                raise AssertionError(failure)
        finally:
            self.stop()

    # ---- After the start

    @property
    def cluster(self) -> Cluster:
        """The running cluster, for its helpers and faults. This is a Quorate extension. Raises UsageError."""
        if self._cluster is None or not self._cluster.running:
            raise UsageError(f"{self._kind}: the {self._noun} is not running; use it inside `with`, or call start()")
        return self._cluster

    def _member(self) -> MemberStatus:
        return self.cluster._running().control.members()[0]

    def get_container_host_ip(self) -> str:
        """Return the server's IP address."""
        return HOST

    def get_exposed_port(self, port: int | str) -> int:
        """Return the port on which the server listens. Raises UsageError unless the argument is ``self.port``."""
        if self._port_number(port) != self.port:
            self._refuse(f"the port {port}", f"the {self._noun} has only the port {self.port}")
        host, exposed = split_host_port(self._member().address)
        if host != HOST:  # On HOST, this port may belong to the developer's own server.
            raise UsageError(f"{self._kind}: the {self._noun} listens on port {exposed}, expected {self.port}")
        return exposed

    def get_logs(self) -> tuple[bytes, bytes]:
        """Return the server's log as the standard output, and an empty standard error."""
        return Path(self._member().log).read_bytes(), b""

    @property
    def status(self) -> str:
        """One of ``not_started``, ``running`` and ``exited``."""
        if self._cluster is None:
            return "not_started"
        return "running" if self._cluster.running and self._member().pid else "exited"

    def reload(self) -> None:
        """Do nothing, because ``status`` is always current."""

    # ---- The methods that need a container

    with_name = without_effect("with_name")
    with_tmpfs_mount = without_effect("with_tmpfs_mount", "the data is in $TMPDIR")
    waiting_for = without_effect("waiting_for", NO_WAIT)

    with_network = unsupported("with_network", _NO_NETWORK)
    with_network_aliases = unsupported("with_network_aliases", _NO_NETWORK)
    with_copy_into_container = unsupported("with_copy_into_container", NO_FILES)
    copy_into_container = unsupported("copy_into_container", NO_FILES)
    copy_from_container = unsupported("copy_from_container", "the server's files are in cluster.data_dir")
    create_file = unsupported("create_file", NO_FILES)
    exec = unsupported("exec", _NO_DOCKER)
    wait = unsupported("wait", _NO_DOCKER)
    tc_start = unsupported("tc_start", _NO_DOCKER)
    get_container_id = unsupported("get_container_id", _NO_DOCKER)
    get_container_info = unsupported("get_container_info", _NO_DOCKER)
    get_docker_client = unsupported("get_docker_client", _NO_DOCKER)
    get_wrapped_container = unsupported("get_wrapped_container", _NO_DOCKER)

    def _check_docker_options(self, options: Mapping[str, object], depth: int = 2) -> None:
        for name in [name for name, value in options.items() if value is not None]:
            if name.startswith("network"):
                self._refuse(name, _NO_NETWORK)
            if name in ("volumes", "mounts", "transferables"):
                self._refuse(name, NO_FILES)
            if name == "port_to_expose":
                self._refuse(name, "use port")
            self._warn(name, depth=depth)

    def _port_number(self, port: int | str) -> int:
        text = str(port).removesuffix("/tcp")
        if not text.isdecimal():
            raise UsageError(f"{self._kind}: the port {port!r} is invalid, expected for example 9093 or '9093/tcp'")
        return int(text)


def _assignment(line: str) -> tuple[str, str]:
    """Return the name and the value in a line of a .env file. Raises ValueError."""
    match = _ASSIGNMENT.fullmatch(line)
    if match is None or "${" in line:
        raise ValueError(line)
    name, value = match.groups()
    if not value.startswith(("'", '"')):
        return name, re.sub(r"\s+#.*", "", value)
    (value,) = shlex.split(value, comments=True)
    return name, value
