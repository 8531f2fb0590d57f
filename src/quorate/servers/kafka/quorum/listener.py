"""The Kafka requests on the controller listener, from brokers and from tools. Mirrors Kafka's ``ControllerApis``."""

from typing import TYPE_CHECKING

from quorate.common.environment import Environment
from quorate.servers.kafka.apis.admin.acls import AclApis
from quorate.servers.kafka.apis.admin.alter_configs import AlterConfigsApis
from quorate.servers.kafka.apis.admin.describe_configs import DescribeConfigsApis
from quorate.servers.kafka.apis.forwarding import ForwardingManager
from quorate.servers.kafka.apis.metadata import (
    CLUSTER_OPERATIONS,
    CONTROLLER_ENDPOINT,
    OPERATIONS_OMITTED,
    reject_endpoint_type,
)
from quorate.servers.kafka.controller.bootstrap import SUPPORTED
from quorate.servers.kafka.controller.dispatch import HANDLERS
from quorate.servers.kafka.controller.node_ids import node_of
from quorate.servers.kafka.controller.service import QuorumController
from quorate.servers.kafka.metadata.image import BROKER_LOGGER
from quorate.servers.kafka.metadata.interfaces import ControllerClient
from quorate.servers.kafka.network import envelope
from quorate.servers.kafka.network.dispatch import Dispatcher
from quorate.servers.kafka.network.request import Request, RequestChannel
from quorate.servers.kafka.network.socket_server import SocketServer
from quorate.servers.kafka.protocol import Api, ErrorCode, KafkaError, Message
from quorate.servers.kafka.protocol.error_response import FORWARDED, controller_error_response, upgrade_request
from quorate.servers.kafka.security.authorizer import Authorizer

if TYPE_CHECKING:
    from quorate.servers.kafka.config.server import ServerConfig

_FORWARDABLE = {*FORWARDED, Api.CREATE_ACLS, Api.DELETE_ACLS, Api.ALTER_CONFIGS, Api.INCREMENTAL_ALTER_CONFIGS}


class ControllerApis:
    """The handlers of the controller listener. ``accept()`` returns a connection handler for ``Environment.listen``."""

    def __init__(
        self, env: Environment, config: ServerConfig, service: QuorumController, controllers: ControllerClient
    ) -> None:
        self._service = service
        self.dispatcher = Dispatcher(None, service.image, SUPPORTED)
        apis = {Api.BROKER_REGISTRATION, Api.BROKER_HEARTBEAT, *service.leader_handlers, *HANDLERS}
        self.dispatcher.add(dict.fromkeys(apis, self._run))
        self.dispatcher.add(service.fetch_apis.handlers())
        self.dispatcher.add({Api.DESCRIBE_CLUSTER: self._describe, Api.ENVELOPE: self._run_forwarded})
        acls = AclApis(service.image, ForwardingManager(controllers), bool(config.get("authorizer.class.name")))
        self.dispatcher.add({Api.DESCRIBE_ACLS: acls.describe})
        self._local_configs = AlterConfigsApis(config, service.image, controllers).handlers()
        self.dispatcher.add({Api.DESCRIBE_CONFIGS: DescribeConfigsApis(config, service.image).describe_configs})
        self._connections = SocketServer(env, config, self.dispatcher.run)
        self.quotas = self._connections.quotas
        self._brokers: dict[RequestChannel, int] = {}
        """The id of the broker on each connection."""
        self.accept = self._connections.accept(config.controller_listeners[0].name)

    def enforce(self, authorizer: Authorizer) -> None:
        """Check the rights for each request."""
        # Imported here, so that the many nodes without an authorizer start faster.
        from quorate.servers.kafka.apis.authorization.rules import CONTROLLER_RULES, guard

        self._connections.authorizer = authorizer
        self.dispatcher.guard = guard(self._service.image, CONTROLLER_RULES)

    def _run_forwarded(self, request: Request) -> None:
        """Handle Envelope: run the request inside it with the rights of the broker's client."""
        try:
            forwarded = envelope.unwrap(request)
        except KafkaError as error:
            request.fail(error.code)
            return
        if forwarded.header.api not in _FORWARDABLE:
            request.fail(ErrorCode.INVALID_REQUEST)
        elif not self._service.leading:
            request.fail(ErrorCode.NOT_CONTROLLER)  # This node's ACLs may be outdated.
        else:
            self.dispatcher.run(forwarded)

    def _describe(self, request: Request) -> None:
        """Handle DescribeCluster for tools with ``--bootstrap-controller`` (KIP-919). Any controller can respond."""
        if reject_endpoint_type(request, CONTROLLER_ENDPOINT):
            return
        operations = request.message["include_cluster_authorized_operations"]
        request.respond(
            {
                "endpoint_type": CONTROLLER_ENDPOINT,
                "cluster_authorized_operations": CLUSTER_OPERATIONS if operations else OPERATIONS_OMITTED,
                "cluster_id": self._service.image.cluster_id,
                "controller_id": node_of(self._service.replica.leader),
                "brokers": [
                    {"broker_id": node, "host": host, "port": port}
                    for node, (host, port) in self._service.voters().items()
                ],
            }
        )

    def _run(self, request: Request) -> None:
        api, message = request.header.api, request.message
        upgrade_request(api, message)
        if api in (Api.BROKER_REGISTRATION, Api.BROKER_HEARTBEAT):
            self._track_broker(request.connection, message["broker_id"])
        elif api is Api.INCREMENTAL_ALTER_CONFIGS and any(
            row["resource_type"] == BROKER_LOGGER for row in message["resources"]
        ):
            # Loggers belong to this process, whether it leads or not.
            self._local_configs[api](request)
            return

        def respond(response: Message | KafkaError) -> None:
            request.respond(
                controller_error_response(api, message, response) if isinstance(response, KafkaError) else response
            )

        self._service.request(api, message, respond)

    def _track_broker(self, connection: RequestChannel, broker: int) -> None:
        def closed() -> None:
            del self._brokers[connection]
            if broker not in self._brokers.values():
                self._service.dropped(broker)

        if connection not in self._brokers:
            self._brokers[connection] = broker
            connection.close_callbacks[closed] = None

    def close(self) -> None:
        self._connections.close()
