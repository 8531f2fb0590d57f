"""Requests between coordinators and partition leaders, which may be in the same process."""

from collections.abc import Callable
from functools import partial
from logging import getLogger
from typing import TYPE_CHECKING

from quorate.common.environment import Environment
from quorate.common.time_units import MILLISECOND
from quorate.servers.kafka.client.network_client import NodeConnection
from quorate.servers.kafka.metadata.image import MetadataImage
from quorate.servers.kafka.network.purgatory import Purgatory
from quorate.servers.kafka.protocol import Api, Message

if TYPE_CHECKING:
    from quorate.servers.kafka.config.server import ServerConfig

log = getLogger(__name__)

ResponseCallback = Callable[[Message | None], None]
LocalHandler = Callable[[Message, Callable[[Message], None]], None]
"""Executes a request in this process, and passes the response to a callback.

Neither message is encoded, so each must contain every field that its receiver reads.
"""


class _LocalRequest:
    """A request to this broker itself. As with a remote request, the callback gets None after an error or a timeout."""

    __slots__ = ("_callback", "completed")

    def __init__(self, callback: ResponseCallback) -> None:
        self._callback = callback
        self.completed = False

    def respond(self, response: Message | None) -> None:
        if not self.completed:
            self.completed = True
            self._callback(response)

    def on_expiration(self) -> None:
        self.respond(None)


class BrokerClient:
    """Sends the requests of one API to brokers, over one connection to each on the inter-broker listener.

    APIs must not share a connection, because a broker runs the requests of a connection one at a time, and
    AddPartitionsToTxn may wait for transaction markers.
    """

    def __init__(
        self,
        env: Environment,
        config: ServerConfig,
        image: MetadataImage,
        deadlines: Purgatory,
        purpose: str,
        local: LocalHandler,
    ) -> None:
        """Create the client.

        ``purpose`` becomes part of the client id, for the other broker's log. ``local`` gets the requests to this
        broker.
        """
        self._node_id = config.node_id
        self._deadlines = deadlines
        self._local = local
        self._stopped = False
        self._env = env
        self._image = image
        self._listener = config.inter_broker_listener
        self._client_id = f"broker-{config.node_id}-{purpose}"
        self._timeout: int = config.get("request.timeout.ms") * MILLISECOND
        self._connections: dict[int, NodeConnection] = {}

    def send(self, broker: int, api: Api, version: int, message: Message, callback: ResponseCallback) -> None:
        """Send a request. ``callback`` gets the response, possibly within this call.

        The callback gets None if there is no response. In that case, the request may or may not have been executed.
        """
        if self._stopped:
            return
        if broker == self._node_id:
            request = _LocalRequest(callback)
            self._deadlines.add(self._timeout, request)
            try:
                self._local(message, request.respond)
            except Exception:
                log.exception("%s within this broker failed", api.name)
                request.respond(None)
            return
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
        """Close the connections. Later requests are dropped, without a call of their callback."""
        self._stopped = True
        for connection in list(self._connections.values()):
            connection.abort()


class RequestBatcher[Task]:
    """Batches tasks by broker, so that many concurrent tasks cost few requests.

    A request has all tasks of one turn of the event loop. At most one request to each broker is in flight, and tasks
    that arrive meanwhile go into the next one. So requests grow with the load.
    """

    def __init__(self, env: Environment, send: Callable[[int, list[Task], Callable[[], None]], None]) -> None:
        """Create the batcher. ``send(broker, tasks, done)`` sends a request, and calls ``done()`` when it has ended."""
        self._env = env
        self._send_request = send
        self._queues: dict[int, list[Task]] = {}
        """The queued tasks of each broker that has a request in flight or about to be sent."""

    def add(self, broker: int, task: Task) -> None:
        queue = self._queues.get(broker)
        if queue is None:
            self._queues[broker] = [task]
            self._env.call_soon(partial(self._send, broker))
        else:
            queue.append(task)

    def _send(self, broker: int) -> None:
        tasks, self._queues[broker] = self._queues[broker], []
        self._send_request(broker, tasks, partial(self._request_done, broker))

    def _request_done(self, broker: int) -> None:
        if self._queues[broker]:
            self._env.call_soon(partial(self._send, broker))
        else:
            del self._queues[broker]
