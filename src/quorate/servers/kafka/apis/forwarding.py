"""Forwards requests that change the cluster to the active controller (KIP-590). Clients may send them to any broker."""

from quorate.common.time_units import MILLISECOND
from quorate.servers.kafka.metadata.interfaces import ControllerClient
from quorate.servers.kafka.network.request import Handler, Request
from quorate.servers.kafka.protocol import Api, KafkaError, Message
from quorate.servers.kafka.protocol.error_response import FORWARDED, controller_error_response, upgrade_request
from quorate.servers.kafka.timings import CONTROLLER_TIMEOUT


class ForwardingManager:
    """The handler of all forwarded APIs, like Kafka's class of the same name."""

    def __init__(self, controllers: ControllerClient) -> None:
        self._controllers = controllers

    def handlers(self) -> dict[Api, Handler]:
        return dict.fromkeys(FORWARDED, self.forward)

    def forward(self, request: Request) -> None:
        api, message = request.header.api, request.message
        upgrade_request(api, message)

        def on_response(response: Message | KafkaError) -> None:
            if isinstance(response, KafkaError):
                response = controller_error_response(api, message, response)
            request.respond(response)

        timeout = message.get("timeout_ms", 0) * MILLISECOND
        self._controllers.request(
            api, message, on_response, timeout if timeout > 0 else CONTROLLER_TIMEOUT, request.identity
        )
