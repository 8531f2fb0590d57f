"""A simulated client's access to the brokers: the leaders from the latest Metadata, and one connection per broker."""

from collections.abc import Callable
from typing import Any, Final

from lab.simulation.engine.machine import SimulatedEnvironment
from lab.simulation.engine.scheduler import RandomStream
from lab.simulation.kafka.world import TOPIC, World
from quorate.common.time_units import MILLISECOND
from quorate.servers.kafka.client.network_client import NodeConnection, ResponseHandler
from quorate.servers.kafka.protocol import Api, ErrorCode, Message

_TIMEOUT: Final = 3000 * MILLISECOND
"""The request timeout. It is longer than any broker may take in this simulation."""


class KafkaClient:
    """The connections and metadata of one client. ``leaders`` maps each partition to (broker, leader epoch)."""

    def __init__(self, world: World, env: SimulatedEnvironment, name: str, topic: str = TOPIC) -> None:
        self.world = world
        self.topic = topic
        self.env = env
        self.name = name
        self.stream = RandomStream(world.seed, name)
        self.leaders: dict[int, tuple[int, int]] = {}
        self._connections: dict[int, NodeConnection] = {}
        self._refreshing = False

    def later(self, mean: int, call: Callable[[], None]) -> None:
        """Schedule ``call`` after a random delay with this mean, in nanoseconds."""
        self.env.call_at(self.env.now() + 1 + self.stream.around(mean), call)

    def send(self, broker: int, api: Api, version: int, message: Message, callback: ResponseHandler) -> None:
        """Send a request to ``broker``, or to any broker if it is negative.

        ``callback`` gets None if the request fails.
        """
        sid = broker if broker >= 0 else self.stream.choice(self.world.nodes)
        connection = self._connections.get(sid)
        if connection is None:
            address = self.world.address(sid)
            connection = NodeConnection(self.env, address, self.name, lambda over: self._ended(sid, over), _TIMEOUT)
            self._connections[sid] = connection
        connection.send_request(api, version, message, callback)

    def _ended(self, sid: int, connection: NodeConnection) -> None:
        if self._connections.get(sid) is connection:
            del self._connections[sid]

    def refresh(self) -> None:
        """Request metadata from any broker, unless such a request is outstanding."""
        if not self._refreshing:
            self._refreshing = True
            request = {"topics": [{"name": self.topic}], "allow_auto_topic_creation": False}
            self.send(-1, Api.METADATA, 12, request, self._refreshed)

    def _refreshed(self, response: Message | None) -> None:
        self._refreshing = False
        for row in [] if response is None else response["topics"][0]["partitions"]:
            _, epoch = self.leaders.get(row["partition_index"], (-1, -1))
            if row["leader_epoch"] >= epoch:
                self.leaders[row["partition_index"]] = row["leader_id"], row["leader_epoch"]


class AdminClient:
    """Sends administrative requests. Topic creation is retried until it succeeds; the others are sent once."""

    def __init__(self, client: KafkaClient) -> None:
        self.client = client
        self.created = False

    def create_topic(self) -> None:
        options = self.client.world.options
        topic = {"name": self.client.topic, "num_partitions": options["partitions"], "replication_factor": 3}
        topic["configs"] = [
            {"name": "min.insync.replicas", "value": "2"},
            {"name": "message.timestamp.after.max.ms", "value": str((1 << 63) - 1)},
            {"name": "segment.ms", "value": str(options["segment"] // MILLISECOND)},
        ]
        request = {"topics": [topic], "timeout_ms": 1000}
        self.client.send(-1, Api.CREATE_TOPICS, 7, request, self._created)

    def _created(self, response: Message | None) -> None:
        code = None if response is None else ErrorCode(response["topics"][0]["error_code"])
        if code in (ErrorCode.NONE, ErrorCode.TOPIC_ALREADY_EXISTS):
            self.created = True
        else:
            self.client.later(200 * MILLISECOND, self.create_topic)

    def reassign(self, partition: int, replicas: list[int]) -> None:
        moved: dict[str, Any] = {"partition_index": partition, "replicas": replicas}
        request = {"timeout_ms": 1000, "topics": [{"name": TOPIC, "partitions": [moved]}]}
        self.client.send(-1, Api.ALTER_PARTITION_REASSIGNMENTS, 0, request, lambda response: None)

    def elect_preferred_leaders(self) -> None:
        """Request the election of each partition's first replica."""
        request = {"election_type": 0, "topic_partitions": None, "timeout_ms": 1000}
        self.client.send(-1, Api.ELECT_LEADERS, 2, request, lambda response: None)
