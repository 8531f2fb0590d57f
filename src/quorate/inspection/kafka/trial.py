"""The requests with which a new producer and a new consumer begin, for ``quorate status``.

Kafka has no write without an effect. So no record is sent and no topic is created, not even ``__consumer_offsets``,
whose replicas would stay on the brokers that happen to run now.
"""

from functools import partial
from typing import Final

from quorate.inspection.errors import InspectionError, NotFoundError, UnreachableError
from quorate.inspection.kafka import groups, topics
from quorate.inspection.kafka.connections import Connections, RetriableError, check, gather
from quorate.kafka.protocol import Api

_OFFSETS: Final = "__consumer_offsets"
_REPLICAS: Final = "offsets.topic.replication.factor"


async def run(connections: Connections) -> None:
    """Reach every broker, partition leader and group coordinator, and get a producer id. Raises InspectionError."""
    cluster = (await connections.metadata([]))["cluster_id"]
    await gather(_reach(connections, broker, cluster) for broker in connections.brokers)
    await connections.retry(partial(_consume, connections))
    await connections.retry(partial(_produce, connections))


async def _reach(connections: Connections, broker: int, cluster: str) -> None:
    address = connections.brokers[broker]
    problem = f"advertised.listeners of broker {broker} leads to"
    if list(connections.brokers.values()).count(address) > 1:
        raise InspectionError(f"{problem} {address}, which another broker advertises too")
    try:
        found = await connections.request(address, Api.METADATA, {"topics": [], "allow_auto_topic_creation": False})
    except UnreachableError as error:
        raise UnreachableError(f"{problem} {error}") from None
    if found["cluster_id"] != cluster:
        raise InspectionError(f"{problem} {address}, which belongs to the cluster {found['cluster_id']}")


async def _consume(connections: Connections) -> None:
    found = await topics.find_all(connections, None)
    partitions = [(topic.name, index) for topic in found for index in range(len(topic.partitions))]
    try:
        await topics.list_offsets(connections, partitions, topics.LATEST)
    except NotFoundError as error:
        raise RetriableError(str(error)) from None  # The topic has just been deleted.
    await groups.list_ids(connections, only_consumers=False)
    # This also shows whether each address leads to its broker, because a broker describes only itself.
    factors = await gather(_replication_factor(connections, broker) for broker in connections.brokers)
    if max(factors) > len(factors) and not await topics.find_all(connections, [_OFFSETS]):
        raise InspectionError(
            f"no group can be joined, because {_OFFSETS} cannot be created: "
            f"{_REPLICAS} is {max(factors)}, but the number of running brokers is {len(factors)}"
        )


async def _replication_factor(connections: Connections, broker: int) -> int:
    address = connections.brokers[broker]
    subject = f"broker {broker} at its advertised address {address}"
    send = partial(connections.request, address)
    settings = await topics.describe_configs(send, topics.BROKER, str(broker), subject)
    return next((int(row["value"]) for row in settings if row["name"] == _REPLICAS), 1)


async def _produce(connections: Connections) -> None:
    message = {"transactional_id": None, "transaction_timeout_ms": connections.request_timeout_ms}
    check(await connections.request_any(Api.INIT_PRODUCER_ID, message), "get a producer id")
