"""Sends requests to the active controller, in this process or over the network. Implements ``ControllerClient``.

A controller waits until it knows which node leads. Any other node tries the controllers in turn, and stays with the
first that does not respond with NOT_CONTROLLER. If the file and the quorum give different addresses for the leader,
both are tried, because the file may be outdated, or the other address may be unreachable from here.
"""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

from quorate.common.environment import Environment, Timer
from quorate.servers.kafka.client.network_client import NodeConnection
from quorate.servers.kafka.controller.versions import VERSIONS
from quorate.servers.kafka.metadata.image import NO_LEADER
from quorate.servers.kafka.metadata.interfaces import ClientIdentity, ResponseCallback
from quorate.servers.kafka.network import envelope
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message
from quorate.servers.kafka.protocol.messages import complete_request, complete_response
from quorate.servers.kafka.timings import CONTROLLER_BACKOFF, CONTROLLER_SILENCE_MAX

if TYPE_CHECKING:
    from quorate.servers.kafka.controller.service import QuorumController


_INTERNAL = frozenset((Api.BROKER_REGISTRATION, Api.BROKER_HEARTBEAT, Api.ALTER_PARTITION, Api.ALLOCATE_PRODUCER_IDS))
"""The requests that brokers send for themselves. They see the outcome in the metadata."""


class _Call:
    """One request. ``sent`` is true while it is in flight, and ``done`` once it has a response or has timed out."""

    def __init__(self, api: Api, message: Message, callback: ResponseCallback, client: ClientIdentity | None) -> None:
        self.api = api
        self.message = message
        self.callback = callback
        self.client = client
        self.sent = False
        self.turn = 0
        """``ControllerChannel._turn`` when the request was last sent."""
        self.done = False
        self.timer: Timer | None = None


class ControllerChannel:
    """Routes requests to the active controller, and retries them when the leadership moves.

    ``voters`` is ``ServerConfig.voters``. ``leader()`` returns the known leader, or NO_LEADER.
    ``catch_up(link, then)`` calls ``then`` when this node's image has the changes that the controller on ``link`` has
    acknowledged, or when that has failed.
    """

    def __init__(
        self,
        env: Environment,
        node: int,
        voters: Mapping[int, tuple[str, int]],
        leader: Callable[[], int],
        own: QuorumController | None,
        catch_up: Callable[[NodeConnection, Callable[[], None]], None],
    ) -> None:
        self._env = env
        self._node = node
        self._configured = sorted(voters.items())
        self._reported: list[tuple[int, tuple[str, int]]] = []
        self._leader = leader
        self._own = own
        self._catch_up = catch_up
        self.moved: Callable[[], None] = lambda: None
        self._links: dict[tuple[str, int], NodeConnection] = {}
        self._calls: dict[_Call, None] = {}
        """The requests without a response, in order."""
        self._turn = 0
        """Selects the address to try. It advances when a request has not reached the leader."""
        self._timer: Timer | None = None
        self._scheduled = False
        self._stopped = False

    def request(
        self, api: Api, message: Message, callback: ResponseCallback, timeout: int, client: ClientIdentity | None = None
    ) -> None:
        call = _Call(api, message, callback, client)

        def expire() -> None:
            self._end(call, KafkaError(ErrorCode.REQUEST_TIMED_OUT, "The controller did not respond in time."))

        call.timer = self._env.call_at(self._env.now() + timeout, expire)
        self._calls[call] = None
        self.send_pending()

    def update_voters(self, voters: Mapping[int, tuple[str, int]]) -> None:
        """Set the addresses that the quorum has stored."""
        self._reported = sorted(voters.items())

    def addresses(self, node: int = NO_LEADER) -> list[tuple[str, int]]:
        """Return the known addresses of a controller, or those of all controllers if it has none."""
        known = (*self._configured, *self._reported)
        # Negative ids stand for controllers whose node ids are unknown.
        own = [address for other, address in known if other == node >= 0]
        return list(dict.fromkeys(own or [address for _, address in known]))

    def send_pending(self) -> None:
        """Send the waiting requests, because there may be a leader now."""
        if not self._scheduled and not self._stopped:
            self._scheduled = True
            self._env.call_soon(self._send)

    def _send(self) -> None:
        self._scheduled = False
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        for call in list(self._calls):
            if not call.sent and not call.done:
                self._send_one(call)

    def _send_one(self, call: _Call) -> None:
        own = self._own
        if own is not None and own.leading:
            call.sent = True
            # A local request must look exactly like one that was decoded from the network.
            message = complete_request(call.api, VERSIONS[call.api], call.message)
            own.request(call.api, message, lambda response: self._on_response(call, _complete(call.api, response)))
            return
        leader = self._leader()
        if own is not None and leader in (NO_LEADER, self._node):
            self._back_off()
            return
        call.sent, call.turn = True, self._turn
        addresses = self.addresses(leader)
        address = addresses[self._turn % len(addresses)]
        link = self._links.get(address)
        if link is None:
            link = self._links[address] = NodeConnection(
                self._env, address, f"node-{self._node}", self._connection_closed, CONTROLLER_SILENCE_MAX
            )

        def on_response(response: Message | KafkaError | None) -> None:
            if response is None:
                self._on_response(call, KafkaError(ErrorCode.NOT_CONTROLLER))
            elif call.api in _INTERNAL or is_not_controller(response):
                self._on_response(call, response)
            else:
                # The client may next ask this broker about what it has just created.
                self._catch_up(link, lambda: self._on_response(call, response))

        version = VERSIONS[call.api]

        def on_envelope(response: Message | None) -> None:
            on_response(None if response is None else envelope.unwrap_response(call.api, version, response))

        if call.client is None:
            link.send_request(call.api, version, call.message, on_response)
        else:
            wrapped = envelope.wrap(call.api, version, call.message, call.client)
            link.send_request(Api.ENVELOPE, VERSIONS[Api.ENVELOPE], wrapped, on_envelope)

    def _connection_closed(self, link: NodeConnection) -> None:
        if self._links.get(link.address) is link:
            del self._links[link.address]
            if not self._stopped:
                self.moved()

    def _on_response(self, call: _Call, response: Message | KafkaError) -> None:
        if call.done:
            return
        if is_not_controller(response):
            call.sent = False
            self._turn = max(self._turn, call.turn + 1)
            self._back_off()
        else:
            self._end(call, response)

    def _end(self, call: _Call, response: Message | KafkaError) -> None:
        if call.done:
            return
        call.done = True
        if call.timer is not None:
            call.timer.cancel()
        del self._calls[call]
        call.callback(response)

    def _back_off(self) -> None:
        if self._timer is None and not self._stopped:
            self._timer = self._env.call_at(self._env.now() + CONTROLLER_BACKOFF, self.send_pending)

    def stop(self) -> None:
        """Stop the channel. The callbacks of waiting requests are never called."""
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()
        for call in self._calls:
            call.done = True
            if call.timer is not None:
                call.timer.cancel()
        self._calls.clear()
        for link in list(self._links.values()):
            link.abort()


def _complete(api: Api, response: Message | KafkaError) -> Message | KafkaError:
    return response if isinstance(response, KafkaError) else complete_response(api, VERSIONS[api], response)


def is_not_controller(response: Message | KafkaError) -> bool:
    """Return whether the response says NOT_CONTROLLER. Some APIs report that for each item instead of once."""
    if isinstance(response, KafkaError):
        return response.code == ErrorCode.NOT_CONTROLLER
    if response.get("error_code", ErrorCode.NONE) == ErrorCode.NOT_CONTROLLER:
        return True
    return any(
        isinstance(rows, list)
        and bool(rows)
        and isinstance(rows[0], dict)
        and rows[0].get("error_code") == ErrorCode.NOT_CONTROLLER
        for rows in response.values()
    )
