"""The Kafka brokers of a test cluster."""

import asyncio
from typing import Any, Final

from quorate.cluster.control_client import ClusterError
from quorate.common.address import split_host_port
from quorate.common.environment import MILLISECOND
from quorate.kafka.network.network_client import NodeConnection
from quorate.kafka.protocol import Api, ErrorCode, Message
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.testing.members import Member, Service

_TIMEOUT: Final = 10_000 * MILLISECOND
_METADATA: Final = 9
_INTERNAL: Final = ("__consumer_offsets", "__transaction_state")


class Kafka(Service):
    """The Kafka brokers. ``hosts`` is the value for ``bootstrap.servers``, and ``leader`` is the active controller."""

    name = "kafka"
    leader_role = "controller"

    async def _request(
        self, env: AsyncioEnvironment, address: str, api: Api, version: int, message: Message
    ) -> Message:
        future: asyncio.Future[Message | None] = asyncio.get_running_loop().create_future()
        connection = NodeConnection(env, split_host_port(address), "quorate-testing", lambda _: None, _TIMEOUT)
        try:
            connection.send_request(api, version, message, future.set_result)
            response = await future
        finally:
            connection.abort()
        if response is None:
            raise ClusterError(f"the broker {address} does not respond")
        return response

    async def _topics(self, env: AsyncioEnvironment) -> Any:
        address = self.leader.address
        request = {"topics": None, "allow_auto_topic_creation": False}
        return (await self._request(env, address, Api.METADATA, _METADATA, request))["topics"]

    def leader_of(self, topic: str, partition: int = 0) -> Member:
        """Return the broker that leads a partition. Raises ClusterError if there is none."""
        for found in self._client.run(self._topics):
            for led in found["partitions"]:
                if (found["name"], led["partition_index"]) == (topic, partition) and led["leader_id"] > 0:
                    return self[led["leader_id"]]
        raise ClusterError(f"partition {partition} of {topic} has no leader")

    def reset(self) -> None:
        """Delete all topics except Kafka's internal ones, and all consumer groups, which must be empty."""

        async def work(env: AsyncioEnvironment) -> None:
            names = [topic["name"] for topic in await self._topics(env) if topic["name"] not in _INTERNAL]
            if names:
                request = {"topic_names": names, "timeout_ms": 10_000}
                response = await self._request(env, self.leader.address, Api.DELETE_TOPICS, 5, request)
                _check(response["responses"], "name", ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
            for address in self.hosts.split(","):
                groups = (await self._request(env, address, Api.LIST_GROUPS, 3, {}))["groups"]
                if groups:
                    request = {"groups_names": [group["group_id"] for group in groups]}
                    response = await self._request(env, address, Api.DELETE_GROUPS, 2, request)
                    _check(response["results"], "group_id", ErrorCode.GROUP_ID_NOT_FOUND)

        self._client.run(work)


def _check(results: list[Message], name: str, gone: ErrorCode) -> None:
    for result in results:
        if result["error_code"] not in (0, gone):
            raise ClusterError(f"{result[name]} cannot be deleted: {ErrorCode(result['error_code']).name}")
