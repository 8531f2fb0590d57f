"""One Kafka container without a compose file, for ``testing.KafkaContainer``."""

from collections.abc import Mapping

from quorate.cluster.compose.container import Container
from quorate.cluster.compose.files import Permission, Project
from quorate.cluster.compose.images.kafka import Kafka
from quorate.cluster.compose.server import Home, Stage, dry_run_stage
from quorate.cluster.compose.shell import Call
from quorate.cluster.compose.text import Origin
from quorate.cluster.description import Site
from quorate.cluster.member import MemberSpec
from quorate.runtime.net.container import MACHINE, ContainerNetwork


class SingleBroker:
    """A ``cluster.description.Producer`` of one Kafka broker. The constructor raises ConfigError.

    The broker has this machine's network, as with ``network_mode: host``, so it needs no further loopback address.
    """

    services = ("kafka",)

    def __init__(self, variables: Mapping[str, str], listener: str, port: int | None) -> None:
        self._variables = variables
        self._listener = listener
        self._port = port
        self.notices: list[str] = []
        with dry_run_stage() as dry_run:
            self.id = self._member(dry_run).number

    @property
    def original_ports(self) -> list[int]:
        return []

    def members(self, site: Site) -> list[MemberSpec]:
        return [self._member(Stage(site.folder, site.free_port))]

    def _member(self, stage: Stage) -> MemberSpec:
        network = ContainerNetwork(MACHINE, "localhost", {}, {})
        # The variables are the test's own code, so they have all permissions.
        container = Container("kafka", Origin("KafkaContainer"), "", network, Project((), list(Permission)))
        client = f"{self._listener}://{MACHINE}:{self._port or stage.free_port()}"
        container.environment |= {
            **self._variables,
            "KAFKA_LISTENERS": f"{client},CONTROLLER://{MACHINE}:{stage.free_port()}",
            "KAFKA_ADVERTISED_LISTENERS": client,
            "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": f"{self._listener}:PLAINTEXT,CONTROLLER:PLAINTEXT",
            "KAFKA_INTER_BROKER_LISTENER_NAME": self._listener,
        }
        broker = Kafka(container, Call("run", [], container.environment), ())
        self.notices = container.notices
        broker.meet([broker])
        return broker.member(Home(broker, broker.id or 0, stage))._replace(network=None)
