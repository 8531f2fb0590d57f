"""A replacement for the class ``KafkaContainer`` of testcontainers 4, which needs no Docker."""

import re
import warnings
from collections.abc import Iterable, Mapping
from typing import Final, Self

from quorate.testing.cluster import Cluster
from quorate.testing.containers.base import NO_FILES, NO_WAIT, Container, unsupported, without_effect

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
_USE_SPEC: Final = "for SASL or TLS, use Cluster(kafka=Kafka(sasl=…, tls=…))"


class KafkaContainer(Container):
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

    _kind = "KafkaContainer"
    _noun = "broker"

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
            self._refuse(f"security_protocol={security_protocol!r}", _USE_SPEC)
        if image is not None:
            self._warn(f"the image {image}", "the broker is Quorate's, which behaves as Apache Kafka 4.4")
        if wait_strategy_check_string is not None:
            self._warn("wait_strategy_check_string", NO_WAIT)
        super().__init__(image or "quorate", port, env, ports, kwargs)
        self.listener_name = listener_name
        self.security_protocol = security_protocol

    def with_cluster_id(self, cluster_id: str) -> Self:
        """Set the id of the cluster."""
        return self.with_env("CLUSTER_ID", cluster_id)

    def with_kraft(self) -> Self:
        """Return the broker unchanged. It is always in KRaft mode."""
        return self

    def _start(self, timeout: float) -> Cluster:
        variables = {}
        for name, value in self.env.items():
            if not _MANAGED.fullmatch(name):
                variables[name] = str(value)
            elif _SECURED.search(str(value).upper()):
                self._refuse(f"the security protocol in {name}", _USE_SPEC)
            else:
                self._warn(name, "Quorate chooses the broker's roles, listeners and directories", 2)
        # Import here, because most tests do not need the broker's modules.
        from quorate.cluster.compose.single_broker import SingleBroker

        own_id = {"KAFKA_BROKER_ID": variables["KAFKA_NODE_ID"]} if "KAFKA_NODE_ID" in variables else {}
        broker = SingleBroker(_DEFAULTS | own_id | variables, self.listener_name, self._host_port)
        for notice in broker.notices:
            warnings.warn(f"KafkaContainer: {notice}", stacklevel=3)
        return Cluster._of(broker).start(timeout)

    def get_bootstrap_server(self) -> str:
        """Return the broker's address, as ``host:port``."""
        return self.cluster.kafka.hosts

    with_command = without_effect("with_command")
    with_volume_mapping = unsupported("with_volume_mapping", NO_FILES)
