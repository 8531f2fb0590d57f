"""A broker that coordinates every group and transactional id. A test can delay or refuse its writes, and reload it."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple

from tests.servers.unit.kafka.client_requests import create, fetch
from tests.support.kafka_nodes import CONTROLLER_PORT, PORT, Client, Nodes

from quorate.common.time_units import MILLISECOND
from quorate.servers.kafka.config.server import Listener, ServerConfig
from quorate.servers.kafka.coordinator.internal_topics import OFFSETS_TOPIC, STATE_TOPIC
from quorate.servers.kafka.metadata.image import TOPIC, MetadataImage, TopicImage
from quorate.servers.kafka.metadata.partition_state import PartitionState
from quorate.servers.kafka.protocol import Api, ErrorCode, Message
from quorate.servers.kafka.protocol.batches import Record, batches, build, records
from quorate.servers.kafka.replication.replica import PartitionReplica

Reply = Callable[[], Message | None]
"""Returns a response, or None until it has arrived."""
Pair = tuple[bytes | None, bytes | None]
"""The key and the value of a record."""


class Call(NamedTuple):
    """A request."""

    api: Api
    version: int
    message: Message


def error_codes(value: object) -> list[int]:
    """Return all errors in a response, in order."""
    if isinstance(value, list):
        return [code for each in value for code in error_codes(each)]
    if isinstance(value, dict):
        own = [code for name, code in value.items() if name.endswith("error_code") and code]
        return own + error_codes(list(value.values()))
    return []


def error(response: Message | None) -> ErrorCode | None:
    """Return the only kind of error in a response, NONE if it has succeeded, or None if it has not arrived."""
    if response is None:
        return None
    (code,) = set(error_codes(response)) or {0}
    return ErrorCode(code)


def broker_config() -> ServerConfig:
    """Return the configuration of a broker 1 with the default settings."""
    return ServerConfig(
        1,
        listeners=[Listener("PLAINTEXT", "10.0.1.1", PORT, advertised=("10.0.1.1", PORT))],
        controller_listeners=(),
        voters={9: ("10.0.0.9", CONTROLLER_PORT)},
        log_dirs=("data",),
    )


def set_leaders(image: MetadataImage, topic: str, *leaders: int) -> None:
    """Put a topic into an image, with one partition for each leader."""
    states = [PartitionState(leader, 0, 0, (1,), (1,)) for leader in leaders]
    image.topics[topic] = found = TopicImage(topic, topic.encode().ljust(16)[:16], states)
    image.topic_ids[found.id] = found


class CoordinatorBench:
    """Broker 1 leads both internal topics, which have one partition, and the topic ``t``, which has two.

    Broker 2 follows the ``replicated`` topics. ``values`` are settings, as for ``Nodes``.
    """

    def __init__(self, *replicated: str, **values: Any) -> None:
        self.nodes = Nodes(1, brokers=1 if replicated else 0, broker_session_timeout_ms=600_000, **values)
        self.nodes.serve()
        self.client = Client(self.nodes, 1)
        node = self.nodes.nodes[1]
        assert node.broker is not None
        self.env, self.image, self.broker = node.env, node.metadata.image, node.broker
        for topic, count in ((OFFSETS_TOPIC, 1), (STATE_TOPIC, 1), ("t", 2)):
            self.create(topic, count, replicated=topic in replicated)
        self.advance(0.01)

    def advance(self, seconds: float) -> None:
        self.nodes.advance(seconds)

    def run(self, action: Callable[[], object]) -> None:
        """Call ``action`` in the broker's process, and let 10 ms pass."""

        def call() -> None:
            action()

        self.env.call_at(self.env.now(), call)
        self.advance(0.01)

    # ---- requests

    def ask(self, call: Call) -> Message:
        return self.client.request(call.api, call.version, **call.message)

    def error(self, call: Call) -> ErrorCode | None:
        return error(self.ask(call))

    def begin(self, call: Call) -> Reply:
        """Send a request on a connection of its own, and let 10 ms pass."""
        reply = Client(self.nodes, 1).begin(call.api, call.version, **call.message)
        self.advance(0.01)
        return reply

    def create(self, topic: str, partitions: int = 1, *, replicated: bool = False) -> None:
        rows = [{"partition_index": each, "broker_ids": [1, 2] if replicated else [1]} for each in range(partitions)]
        create(self.client, topic, num_partitions=-1, assignments=rows)

    def delete(self, topic: str) -> None:
        assert self.error(Call(Api.DELETE_TOPICS, 5, {"topic_names": [topic], "timeout_ms": 1000})) == 0
        self.advance(0.01)

    def configure(self, topic: str, name: str, value: object) -> None:
        configs = [{"name": name, "config_operation": 0, "value": str(value)}]
        resources = [{"resource_type": TOPIC, "resource_name": topic, "configs": configs}]
        assert self.error(Call(Api.INCREMENTAL_ALTER_CONFIGS, 1, {"resources": resources})) == 0
        self.advance(0.01)

    # ---- the logs

    def replica(self, topic: str) -> PartitionReplica:
        return self.broker.replicas.get(topic, 0)

    def append(self, topic: str, pairs: Sequence[Pair], **header: int) -> None:
        """Append a batch, as an earlier coordinator would have. It takes effect with ``reload``."""
        data = build([Record(key, value, self.env.wall_ms()) for key, value in pairs], **header)
        self.run(lambda: self.replica(topic).append(data, -1, 60_000 * MILLISECOND, lambda _: None, client=False))

    def stored(self, topic: str) -> list[Pair]:
        """Return the committed records of the topic's first partition."""
        data = fetch(self.client, topic, 0)["records"]
        return [(each.key, each.value) for at, batch in batches(data) for each in records(data, at, batch, 1 << 24)]

    # ---- faults

    @contextmanager
    def stalled(self) -> Iterator[None]:
        """Pause the follower, so that writes to the replicated topics are committed only afterwards."""
        self.nodes.machines[2].pause(1 << 60)
        yield
        self.nodes.machines[2].resume()
        self.advance(0.1)

    @contextmanager
    def refusing(self, topic: str) -> Iterator[None]:
        """Make each write of a coordinator to its topic too large. Clients get UNKNOWN_SERVER_ERROR."""
        self.configure(topic, "max.message.bytes", 20)
        yield
        self.configure(topic, "max.message.bytes", 1 << 20)

    def resign(self) -> None:
        """Close the shards, as when the broker loses their partitions."""
        self.run(self.broker.coordinators.groups.shards.close)
        self.run(self.broker.coordinators.transactions.shards.close)

    def reload(self) -> None:
        """Load the shards from their logs, as the next coordinator would."""
        self.resign()
        self.run(self.broker.coordinators.groups.shards.update)
        self.run(self.broker.coordinators.transactions.shards.update)
