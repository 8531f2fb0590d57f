"""A node's configuration, as ``parser`` reads it from ``server.properties``."""

from collections.abc import Mapping, Sequence
from typing import Any

from quorate.errors import ConfigError
from quorate.kafka.config import definitions
from quorate.kafka.config.security import SecurityConfig
from quorate.kafka.security.login import Login

PLAINTEXT = "PLAINTEXT"

QUORATE_NUMERIC_SETTINGS = {
    "quorate.log.scrub.bytes.per.second": (4 << 20, 0),
    "quorate.log.scrub.interval.ms": (3_600_000, 1),
}
"""Numeric settings that Kafka does not have, each with its default and its minimum."""


class Listener:
    """``protocol``: PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL. ``host`` "" binds all addresses; ``advertised``: (host, port) that others are told, None if it is the same."""

    __slots__ = ("advertised", "host", "name", "port", "protocol")

    def __init__(
        self, name: str, host: str, port: int, protocol: str = PLAINTEXT, advertised: tuple[str, int] | None = None
    ) -> None:
        self.name = name
        self.host = host
        self.port = port
        self.protocol = protocol
        self.advertised = advertised


class ServerConfig:
    """``values``: the settings of the file, checked, of the types that ``config.definitions`` gives; defaults are not in it.

    ``listeners``: for clients and other brokers. ``controller_listeners``: where this node listens as a controller; the first one is for the other controllers too. ``voters``: the controllers'
    addresses by their numbers. A number below 0 stands for a controller whose number is not known (``controller.quorum.bootstrap.servers``).
    """

    __slots__ = (
        "broker",
        "cluster_id",
        "controller",
        "controller_listener",
        "controller_listeners",
        "controller_protocol",
        "file",
        "inter_broker_listener",
        "listeners",
        "log_dirs",
        "metadata_dir",
        "metrics",
        "node_id",
        "rack",
        "salvage",
        "security",
        "trust_batch_headers",
        "values",
        "voters",
        "warnings",
    )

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
        """Whether ``process.roles`` names it; likewise ``controller``."""
        self.controller = bool(controller_listeners)
        self.listeners = list(listeners)
        self.controller_listeners = list(controller_listeners)
        self.controller_listener = controller_listener
        """The name and the protocol of the listener at which controllers are asked, also by nodes that are none."""
        self.controller_protocol = controller_protocol
        self.inter_broker_listener = inter_broker_listener
        self.voters = dict(voters)
        self.log_dirs = list(log_dirs)
        self.metadata_dir = metadata_dir or self.log_dirs[0]
        self.rack = rack
        self.file = file
        self.cluster_id = ""
        """The one that the node shall belong to; "" for whichever it does."""
        self.salvage: Sequence[str] = ()
        """The partitions (``orders-0``) whose damaged records this start gives up."""
        self.security = security or SecurityConfig()
        self.metrics = metrics
        """Where Prometheus may scrape ``/metrics``, None for nowhere; host "" binds all addresses."""
        self.trust_batch_headers = trust_batch_headers
        """``quorate.produce.validation`` is ``headers``."""
        self.values = dict(values or {})
        self.warnings = list(warnings)
        """What the file asks for and does not get, a sentence each."""

    def get(self, name: str) -> Any:
        """The value of a broker's setting by Kafka's name (``num.partitions``): of the file, else the default. Raises KeyError for a name that is none."""
        if name in self.values:
            return self.values[name]
        return (
            QUORATE_NUMERIC_SETTINGS[name][0]
            if name in QUORATE_NUMERIC_SETTINGS
            else definitions.broker()[name].default
        )

    def logins(self) -> tuple[Login | None, Login | None]:
        """By which this node logs in at brokers and at controllers, where they ask for it. Raises ConfigError."""
        protocols = {listener.name: listener.protocol for listener in self.listeners}
        brokers = controllers = None
        if protocols.get(self.inter_broker_listener, "").startswith("SASL"):
            brokers = self.security.login(self.inter_broker_listener, "sasl.mechanism.inter.broker.protocol")
        if self.controller_protocol.startswith("SASL"):
            setting = "sasl.mechanism.controller.protocol"
            controllers = self.security.login(self.controller_listener, setting)
            if controllers.mechanism != "PLAIN":
                raise ConfigError(
                    f"{setting}: expected PLAIN, for SCRAM's users are in the metadata that controllers have yet to agree on",
                    self.file,
                )
        return brokers, controllers

    @property
    def election_timeout_ms(self) -> int:
        """Kafka's default is a second; ours is shorter, for members miss a leader whose process died at once."""
        return int(self.values.get("controller.quorum.election.timeout.ms", 500))
