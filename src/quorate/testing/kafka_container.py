"""A replacement for the class ``KafkaContainer`` of testcontainers 4, which needs no Docker."""

import os
import re
import shlex
import warnings
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from types import TracebackType
from typing import Any, Final, NoReturn, Self

from quorate.cluster.services import HOST
from quorate.common import properties
from quorate.common.address import split_host_port
from quorate.errors import ConfigError, UsageError
from quorate.testing.cluster import Cluster

_PLAINTEXT: Final = "PLAINTEXT"
_DEFAULTS: Final = {
    "KAFKA_BROKER_ID": "1",
    "KAFKA_OFFSETS_TOPIC_NUM_PARTITIONS": "1",
    "KAFKA_TRANSACTION_STATE_LOG_NUM_PARTITIONS": "3",
    "KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS": "0",
}
_MANAGED: Final = re.compile(
    r"KAFKA_((ADVERTISED_)?LISTENERS|LISTENER_SECURITY_PROTOCOL_MAP|INTER_BROKER_LISTENER_NAME|PROCESS_ROLES|LOG_DIRS?"
    r"|CONTROLLER_(LISTENER_NAMES|QUORUM_(VOTERS|BOOTSTRAP_SERVERS))|ZOOKEEPER_CONNECT)"
)
_SECURED: Final = re.compile(r"(SSL|SASL_PLAINTEXT):|:\s*(SASL|SSL)")
_ASSIGNMENT: Final = re.compile(r"(?:export\s+)?(\w+)\s*=\s*(.*)")

_USE_SPEC: Final = "for SASL or TLS, use Cluster(kafka=Kafka(sasl=…, tls=…))"
_NO_NETWORK: Final = "the broker listens on loopback, where containers cannot reach it; use Quorate's image"
_NO_FILES: Final = "there is no container; use a compose file, or Cluster(kafka=Kafka(config=…))"
_NO_DOCKER: Final = "there is no container; cluster.kafka has the helpers, and cluster.kafka[1] is the process"
_NO_WAIT: Final = "start() returns once the broker is serving"


def _warn(what: str, reason: str = "there is no container", depth: int = 1) -> None:
    """Warn that an option has no effect. ``depth`` is the number of frames from the caller up to the user's code."""
    warnings.warn(f"KafkaContainer: {what} has no effect: {reason}", stacklevel=depth + 2)


def _refuse(what: str, reason: str) -> NoReturn:
    raise UsageError(f"KafkaContainer: {what} is not supported: {reason}")


def _unsupported(name: str, reason: str) -> Callable[..., NoReturn]:
    return lambda *_, **__: _refuse(f"{name}()", reason)


def _without_effect(name: str, reason: str = "there is no container") -> Callable[..., Any]:
    def method(self: object, *_: object, **__: object) -> object:
        _warn(f"{name}()", reason)
        return self

    return method


class KafkaContainer:
    """One Kafka broker, with the interface of testcontainers' ``KafkaContainer``.

    Some options make sense only for a real container. Such an option causes a ``UserWarning`` if a test can work
    without it, and a ``UsageError`` otherwise.

    Examples:
        >>> from confluent_kafka.admin import AdminClient
        >>> from quorate.testing import KafkaContainer
        >>> with KafkaContainer() as kafka:
        ...     settings = {"bootstrap.servers": kafka.get_bootstrap_server()}
        ...     print(len(AdminClient(settings).list_topics().brokers))
        1
    """

    def __init__(
        self,
        image: str | None = None,
        port: int = 9093,
        wait_strategy_check_string: str | None = None,
        listener_name: str = _PLAINTEXT,
        security_protocol: str = _PLAINTEXT,
        *,
        env: Mapping[str, object] | None = None,
        ports: Iterable[int | str] | None = None,
        **kwargs: object,
    ) -> None:
        """Describe the broker. ``start`` or ``with`` starts it.

        Args:
            image: Gives a warning, because the broker is always Quorate's.
            port: The number by which ``get_exposed_port`` and ``with_bind_ports`` refer to the client port.
            wait_strategy_check_string: Gives a warning, because ``start`` does not read the log.
            listener_name: The name by which settings refer to the clients' listener.
            security_protocol: Must be PLAINTEXT.
            env: The variables, as for ``with_env``.
            ports: The ports, as for ``with_exposed_ports``.
            **kwargs: Docker's options, as for ``with_kwargs``.
        """
        if security_protocol != _PLAINTEXT:
            _refuse(f"security_protocol={security_protocol!r}", _USE_SPEC)
        if image is not None:
            _warn(f"the image {image}", "the broker is Quorate's, which behaves as Apache Kafka 4.4")
        if wait_strategy_check_string is not None:
            _warn("wait_strategy_check_string", _NO_WAIT)
        self.image = image or "quorate"
        self.port = port
        self.listener_name = listener_name
        self.security_protocol = security_protocol
        self.env = dict(env or {})
        self._id = 1
        self._host_port: int | None = None
        self._cluster: Cluster | None = None
        self._check_ports(ports or ())
        _check_docker_options(kwargs)

    # ---- Before the start

    def with_env(self, key: str, value: object) -> Self:
        """Set a variable for the next start. For example, ``KAFKA_NUM_PARTITIONS`` sets ``num.partitions``."""
        self.env[key] = value
        return self

    def with_envs(self, **variables: object) -> Self:
        """Set several variables."""
        self.env.update(variables)
        return self

    def with_env_file(self, env_file: str | os.PathLike[str]) -> Self:
        """Set the variables of a file with ``NAME=VALUE`` lines. Raises ConfigError for any other syntax."""
        path = os.fspath(env_file)
        for number, line in enumerate(map(str.strip, properties.read(path).splitlines()), 1):
            if line and not line.startswith("#"):
                try:
                    self.with_env(*_assignment(line))
                except ValueError:
                    raise ConfigError("expected NAME=VALUE on one line, without ${…}", path, number) from None
        return self

    def with_bind_ports(self, container: int | str, host: int | str | None = None) -> Self:
        """Make the broker listen on a fixed port. ``host`` is the port number on this machine.

        This has an effect only if ``container`` equals ``self.port``.
        """
        if _port_number(container) == self.port:
            self._host_port = _port_number(host) if host else None
        self._check_ports([container])
        return self

    def with_exposed_ports(self, *ports: int | str) -> Self:
        """Warn of each port other than ``port``, which is always exposed."""
        self._check_ports(ports)
        return self

    def _check_ports(self, ports: Iterable[int | str]) -> None:
        for port in ports:
            if _port_number(port) != self.port:
                _warn(f"the port {port}", f"the broker has only the port {self.port}", 2)

    def with_cluster_id(self, cluster_id: str) -> Self:
        """Set the id of the cluster."""
        return self.with_env("CLUSTER_ID", cluster_id)

    def with_kraft(self) -> Self:
        """Return the broker unchanged. It is always in KRaft mode."""
        return self

    def maybe_emulate_amd64(self) -> Self:
        """Return the broker unchanged. It needs no emulation."""
        return self

    def with_kwargs(self, **kwargs: object) -> Self:
        """Warn of each of Docker's options. Raises UsageError for networks, volumes and files."""
        _check_docker_options(kwargs)
        return self

    def configure(self) -> None:
        """Do nothing. ``start`` calls this first, so that a subclass can set variables."""

    def _configure(self) -> None:
        """Do nothing. Like ``configure``, this is a hook for subclasses. All testcontainers classes have it."""

    # ---- Life cycle

    def start(self, timeout: float = 30) -> Self:
        """Start an empty broker, and return once it is serving.

        Raises:
            UsageError: A variable is invalid, or the broker is running already.
            ClusterError: The broker did not start within ``timeout`` seconds, or cannot start.
        """
        if self._cluster is not None and self._cluster.running:
            raise UsageError("KafkaContainer: the broker is already running")
        self.configure()
        self._configure()
        variables = {}
        for name, value in self.env.items():
            if not _MANAGED.fullmatch(name):
                variables[name] = str(value)
            elif _SECURED.search(str(value).upper()):
                _refuse(f"the security protocol in {name}", _USE_SPEC)
            else:
                _warn(name, "Quorate chooses the broker's roles, listeners and directories")
        # Import here, because most tests do not need the broker's modules.
        from quorate.cluster.compose.single_broker import SingleBroker

        own_id = {"KAFKA_BROKER_ID": variables["KAFKA_NODE_ID"]} if "KAFKA_NODE_ID" in variables else {}
        broker = SingleBroker(_DEFAULTS | own_id | variables, self.listener_name, self._host_port)
        for notice in broker.notices:
            warnings.warn(f"KafkaContainer: {notice}", stacklevel=2)
        self._id = broker.id
        self._cluster = Cluster._of(broker).start(timeout)
        return self

    def stop(self, force: bool = True, delete_volume: bool = True) -> None:
        """Kill the broker and delete its data, if it is running. Other values than the defaults give a warning."""
        if not (force and delete_volume):
            _warn("an argument of stop()", "the broker is always killed, and its data is deleted")
        if self._cluster is not None:
            self._cluster.close()

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Stop the broker. Raises AssertionError if a fault rule never fired."""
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
            raise UsageError("KafkaContainer: the broker is not running; use it inside `with`, or call start()")
        return self._cluster

    def get_bootstrap_server(self) -> str:
        """Return the broker's address, as ``host:port``."""
        return self.cluster.kafka.hosts

    def get_container_host_ip(self) -> str:
        """Return the broker's IP address."""
        return HOST

    def get_exposed_port(self, port: int | str) -> int:
        """Return the port on which the broker listens. Raises UsageError unless the argument is ``self.port``."""
        if _port_number(port) != self.port:
            _refuse(f"the port {port}", f"the broker has only the port {self.port}")
        return split_host_port(self.get_bootstrap_server())[1]

    def get_logs(self) -> tuple[bytes, bytes]:
        """Return the broker's log as the standard output, and an empty standard error."""
        return Path(self.cluster.kafka[self._id].log).read_bytes(), b""

    @property
    def status(self) -> str:
        """One of ``not_started``, ``running`` and ``exited``."""
        if self._cluster is None:
            return "not_started"
        return "running" if self._cluster.running and self._cluster.kafka[self._id].pid else "exited"

    def reload(self) -> None:
        """Do nothing, because ``status`` is always current."""

    # ---- The methods that need a container

    with_command = _without_effect("with_command")
    with_name = _without_effect("with_name")
    with_tmpfs_mount = _without_effect("with_tmpfs_mount", "the data is in $TMPDIR")
    waiting_for = _without_effect("waiting_for", _NO_WAIT)

    with_network = _unsupported("with_network", _NO_NETWORK)
    with_network_aliases = _unsupported("with_network_aliases", _NO_NETWORK)
    with_volume_mapping = _unsupported("with_volume_mapping", _NO_FILES)
    with_copy_into_container = _unsupported("with_copy_into_container", _NO_FILES)
    copy_into_container = _unsupported("copy_into_container", _NO_FILES)
    copy_from_container = _unsupported("copy_from_container", "the broker's files are in cluster.data_dir")
    create_file = _unsupported("create_file", _NO_FILES)
    exec = _unsupported("exec", _NO_DOCKER)
    wait = _unsupported("wait", _NO_DOCKER)
    tc_start = _unsupported("tc_start", _NO_DOCKER)
    get_container_id = _unsupported("get_container_id", _NO_DOCKER)
    get_container_info = _unsupported("get_container_info", _NO_DOCKER)
    get_docker_client = _unsupported("get_docker_client", _NO_DOCKER)
    get_wrapped_container = _unsupported("get_wrapped_container", _NO_DOCKER)


def _check_docker_options(options: Mapping[str, object]) -> None:
    for name in [name for name, value in options.items() if value is not None]:
        if name.startswith("network"):
            _refuse(name, _NO_NETWORK)
        if name in ("volumes", "mounts", "transferables"):
            _refuse(name, _NO_FILES)
        if name == "port_to_expose":
            _refuse(name, "use port")
        _warn(name, depth=2)


def _port_number(port: int | str) -> int:
    text = str(port).removesuffix("/tcp")
    if not text.isdecimal():
        raise UsageError(f"KafkaContainer: the port {port!r} is invalid, expected for example 9093 or '9093/tcp'")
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
