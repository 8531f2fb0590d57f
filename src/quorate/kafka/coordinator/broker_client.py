"""Connections to the cluster's brokers, including this one, for requests between coordinators and partition leaders."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Generic, TypeVar

from quorate.common.environment import MILLISECOND, Environment
from quorate.kafka.metadata.image import MetadataImage
from quorate.kafka.network.network_client import NodeConnection
from quorate.kafka.protocol import Api, Message

if TYPE_CHECKING:
    from quorate.kafka.config.server import ServerConfig

ResponseCallback = Callable[[Message | None], None]


class BrokerClient:
    """Sends requests to brokers, over one connection to each on the inter-broker listener."""

    def __init__(self, env: Environment, config: "ServerConfig", image: MetadataImage, purpose: str) -> None:
        """Create the client. ``purpose`` becomes part of the client id, for the other broker's log."""
        self._env = env
        self._image = image
        self._listener = config.inter_broker_listener
        self._client_id = f"broker-{config.node_id}-{purpose}"
        self._timeout: int = config.get("request.timeout.ms") * MILLISECOND
        self._connections: dict[int, NodeConnection] = {}

    def send(self, broker: int, api: Api, version: int, message: Message, callback: ResponseCallback) -> None:
        """Send a request. ``callback`` gets the response, and is never called within this call.

        It gets None if there is no response. The request may or may not have been executed then.
        """
        found = self._image.brokers.get(broker)
        endpoint = None if found is None else found.listeners.get(self._listener)
        if endpoint is None:
            self._env.call_soon(lambda: callback(None))
            return
        address = (endpoint.host, endpoint.port)
        connection = self._connections.get(broker)
        if connection is None or connection.address != address:
            if connection is not None:
                connection.abort()
            connection = NodeConnection(self._env, address, self._client_id, self._connection_closed, self._timeout)
            self._connections[broker] = connection
        connection.send_request(api, version, message, callback)

    def _connection_closed(self, connection: NodeConnection) -> None:
        for broker, present in list(self._connections.items()):
            if present is connection:
                del self._connections[broker]

    def stop(self) -> None:
        for connection in list(self._connections.values()):
            connection.abort()


Task = TypeVar("Task")


class RequestBatcher(Generic[Task]):
    """Batches tasks by broker, so that many concurrent tasks cost few requests.

    At most one request to each broker is in flight. Tasks that arrive meanwhile go into the next request.
    """

    def __init__(self, send: Callable[[int, list[Task], Callable[[], None]], None]) -> None:
        """Create the batcher. ``send(broker, tasks, done)`` sends a request, and calls ``done()`` when it has ended."""
        self._send_request = send
        self._queues: dict[int, list[Task]] = {}
        """The queued tasks of each broker that has a request in flight."""

    def add(self, broker: int, tasks: list[Task]) -> None:
        queue = self._queues.get(broker)
        if queue is None:
            self._queues[broker] = []
            self._send_request(broker, tasks, lambda: self._request_done(broker))
        else:
            queue += tasks

    def _request_done(self, broker: int) -> None:
        queue = self._queues.pop(broker)
        if queue:
            self.add(broker, queue)
