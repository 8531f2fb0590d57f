"""A node's configuration (Kafka's ``KafkaConfig``), as ``parser`` reads it from ``server.properties``."""

import shlex
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from quorate.errors import ConfigError
from quorate.servers.kafka.client.login import Login
from quorate.servers.kafka.config import definitions
from quorate.servers.kafka.config.security import SecurityConfig

PLAINTEXT = "PLAINTEXT"
SAFEGUARDS = "quorate.safeguards"
"""``false`` turns off the [safeguards that Kafka lacks](docs/servers/compatibility.md#safeguards), as in tests."""
ZOOKEEPER_ERRORS = "quorate.zookeeper.errors"
"""With ``true``, a request for a topic that is being created gets LEADER_NOT_AVAILABLE, which KafkaJS retries.

Kafka returns that error in ZooKeeper mode, so a configuration for that mode turns this on implicitly.
"""
QUORATE_SWITCHES = {SAFEGUARDS: True, ZOOKEEPER_ERRORS: False}
"""The boolean settings that only Quorate has, with their defaults."""

QUORATE_NUMERIC_SETTINGS = {
    #: The limit on the data that a broker must verify after a crash. Above it, the broker syncs its logs. Each batch
    #: counts as its size plus 2 KiB.
    "quorate.log.recovery.max.bytes": (2 << 30, 0),
    #: The [scrubber's](docs/servers/kafka.md#damaged-files) rate for each log directory. 0 turns it off.
    "quorate.log.scrub.bytes.per.second": (4 << 20, 0),
    #: The pause between the scrubber's passes.
    "quorate.log.scrub.interval.ms": (3_600_000, 1),
}
"""The numeric settings that only Quorate has, each with its default and its minimum."""


class ScramUser(NamedTuple):
    """A SCRAM credential to create in a new cluster, as ``kafka-storage format --add-scram`` would."""

    mechanism: str
    name: str
    password: str


class InitialTopic(NamedTuple):
    """A topic that a broker creates at its start, unless it exists.

    An empty ``cleanup_policy`` selects the default policy.
    """

    name: str
    partitions: int
    replicas: int
    cleanup_policy: str


class Listener:
    """One entry of ``listeners``.

    Attributes:
        host: The address to bind. An empty string binds all addresses.
        protocol: PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL.
        advertised: The host and port that are given to clients, or None if they are the bound ones.
    """

    def __init__(
        self, name: str, host: str, port: int, protocol: str = PLAINTEXT, advertised: tuple[str, int] | None = None
    ) -> None:
        self.name = name
        self.host = host
        self.port = port
        self.protocol = protocol
        self.advertised = advertised


class ServerConfig:
    """The configuration of a broker, a controller, or a node that is both.

    Attributes:
        values: The file's validated settings, with the types from ``config.definitions``. Defaults are not included.
        listeners: The listeners for clients and other brokers.
        controller_listeners: This node's controller listeners. The other controllers connect to the first one.
        voters: The controllers' addresses by node id. A negative id stands for a controller whose id is unknown
            (``controller.quorum.bootstrap.servers``).
    """

    def __init__(
        self,
        node_id: int,
        *,
        listeners: Sequence[Listener] = (),
        controller_listeners: Sequence[Listener] = (),
        voters: Mapping[int, tuple[str, int]],
        log_dirs: Sequence[str],
        controller_listener: str = "CONTROLLER",
        controller_protocol: str = PLAINTEXT,
        inter_broker_listener: str = PLAINTEXT,
        metadata_dir: str = "",
        rack: str | None = None,
        values: Mapping[str, Any] | None = None,
        file: str = "",
        warnings: Sequence[str] = (),
        security: SecurityConfig | None = None,
        metrics: tuple[str, int] | None = None,
        trust_batch_headers: bool = False,
    ) -> None:
        self.node_id = node_id
        self.broker = bool(listeners)
        """Whether ``process.roles`` includes ``broker``. ``controller`` is the same for the other role."""
        self.controller = bool(controller_listeners)
        self.listeners = list(listeners)
        self.controller_listeners = list(controller_listeners)
        self.controller_listener = controller_listener
        """The name of the listener on which controllers are reached. Broker-only nodes need it and its protocol too."""
        self.controller_protocol = controller_protocol
        self.inter_broker_listener = inter_broker_listener
        self.voters = dict(voters)
        self.log_dirs = list(log_dirs)
        self.metadata_dir = metadata_dir or self.log_dirs[0]
        self.rack = rack
        self.file = file
        self.file_argument: str | None = file
        """The file as it was given on the command line, or None if the settings come from variables."""
        self.format_command = f"quorate format kafka {shlex.quote(file)}"
        """The start of the command that formats this node's directories, for messages."""
        self.initial_topics: Sequence[InitialTopic] = ()
        self.locate: Callable[[ConfigError], ConfigError] = lambda error: error
        """Adds a setting's origin (its line or variable) to an error. The parser sets this attribute."""
        self.resolve: Callable[[str, Callable[[Sequence[str]], None]], None] = lambda host, done: done(())
        """Looks up a host name and passes its IP addresses to a callback. The node sets this at startup."""
        self.ignores_case = False
        """True if a log directory is on a file system that ignores the case of names. It is set at startup."""
        self.salvage: Sequence[str] = ()
        """The partitions (such as ``orders-0``) whose damaged records are discarded at this start."""
        self.security = security or SecurityConfig()
        self.metrics = metrics
        """The address at which Prometheus can scrape ``/metrics``, or None. An empty host binds all addresses."""
        self.trust_batch_headers = trust_batch_headers
        """Whether ``quorate.produce.validation`` is ``headers``."""
        self.values = dict(values or {})
        self.warnings = list(warnings)
        """One sentence for each setting in the file that has no effect."""

    def get(self, name: str) -> Any:
        """Return the value of a broker setting such as ``num.partitions``, from the file or else its default.

        One listener's ``max.connections`` is None unless it is set. Raises KeyError for an unknown name.
        """
        if name in self.values:
            return self.values[name]
        if name in QUORATE_SWITCHES:
            return QUORATE_SWITCHES[name]
        if definitions.LISTENER_LIMIT.fullmatch(name):
            return None
        return (
            QUORATE_NUMERIC_SETTINGS[name][0]
            if name in QUORATE_NUMERIC_SETTINGS
            else definitions.broker()[name].default
        )

    def changed(self, name: str) -> Any:
        """Return the value of a broker setting if it differs from Kafka's default, or else None."""
        value = self.get(name)
        return None if value == definitions.broker()[name].default else value

    @property
    def is_dynamic_controller(self) -> bool:
        """Whether this is a controller whose file has no voters, but only addresses at which to find them (KIP-853)."""
        return self.controller and self.node_id not in self.voters

    @property
    def is_only_voter(self) -> bool:
        """Whether the file lists this node as the only voter. The file of a dynamic quorum lists no voters."""
        return list(self.voters) == [self.node_id]

    def command(self, words: str) -> str:
        """Return a ``quorate`` command that acts on this node's files, for messages."""
        return f"quorate {words} {shlex.quote(self.file_argument)}" if self.file_argument else f"quorate {words}"

    def logins(self) -> tuple[Login | None, Login | None]:
        """Return this node's SASL credentials for brokers and for controllers, each None if it is not needed.

        Raises ConfigError.
        """
        protocols = {listener.name: listener.protocol for listener in self.listeners}
        brokers = controllers = None
        if protocols.get(self.inter_broker_listener, "").startswith("SASL"):
            brokers = self.security.login(self.inter_broker_listener, "sasl.mechanism.inter.broker.protocol")
        if self.controller_protocol.startswith("SASL"):
            setting = "sasl.mechanism.controller.protocol"
            controllers = self.security.login(self.controller_listener, setting)
            if controllers.mechanism != "PLAIN" and self.controller and set(self.voters) != {self.node_id}:
                raise self.security.error(
                    "",
                    setting,
                    "expected PLAIN, because SCRAM credentials are in the metadata, "
                    "which is not available before the controllers have a quorum",
                )
        return brokers, controllers

    @property
    def directories(self) -> list[str]:
        """The metadata directory and then the log directories, each once."""
        return list(dict.fromkeys((self.metadata_dir, *self.log_dirs)))

    @property
    def election_timeout_ms(self) -> int:
        """The election timeout.

        The default is lower than Kafka's 1 s, because members notice at once when the leader's process dies.
        """
        return int(self.values.get("controller.quorum.election.timeout.ms", 500))
