"""The requests with which a new producer and a new consumer begin, for ``quorate status``.

Kafka has no write without an effect. So no record is sent and no topic is created, not even ``__consumer_offsets``,
whose replicas would stay on the brokers that happen to run now. Instead, the controller only checks that the topic
could be created.
"""

from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from quorate.cluster.inspection.errors import (
    AccessDeniedError,
    InspectionError,
    NotFoundError,
    UnavailableFeatureError,
    UnreachableError,
)
from quorate.cluster.inspection.kafka import groups, topics
from quorate.cluster.inspection.kafka.connections import Connections, RetriableError, UnsupportedApiError, check, gather
from quorate.servers.kafka.protocol import Api, ErrorCode


class _InternalTopic(NamedTuple):
    """A topic that the first client creates, with the names of the broker settings for it."""

    name: str
    replicas_setting: str
    min_isr_setting: str
    consequence: str
    error: type[InspectionError] = InspectionError
    """The error for a cluster that has too few brokers for the topic."""


_INTERNAL_TOPICS: Final = (
    _InternalTopic(
        "__consumer_offsets", "offsets.topic.replication.factor", "min.insync.replicas", "no group can be joined"
    ),
    _InternalTopic(
        "__transaction_state",
        "transaction.state.log.replication.factor",
        "transaction.state.log.min.isr",
        "no transaction can start",
        UnavailableFeatureError,
    ),
)


class NewClient(Connections):
    """Connections that believe the first broker that responds, as the client of an application does."""

    _VOTERS_MAX = 1


async def run(connections: NewClient) -> None:
    """Reach every broker, partition leader and coordinator, and get a producer id. Raises InspectionError."""
    cluster = (await connections.metadata([]))["cluster_id"]
    await gather(_reach(connections, broker, cluster) for broker in connections.brokers)
    warning = None
    for step in (_consume, _transact, _validate_internal_topics, _produce):
        try:
            await connections.retry(partial(step, connections))
        except (AccessDeniedError, UnavailableFeatureError) as error:
            warning = error  # Continue, because a later step may still find a problem.
    if warning:
        raise warning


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


async def _transact(connections: Connections) -> None:
    async def list_open(address: str) -> None:
        with suppress(UnsupportedApiError):  # The request is new in Apache Kafka 3.0.
            response = await connections.request(address, Api.LIST_TRANSACTIONS, {"state_filters": ["Ongoing"]})
            check(response, f"list the transactions of {address}")

    await connections.metadata([])
    await gather(map(list_open, connections.brokers.values()))


async def _validate_internal_topics(connections: Connections) -> None:
    """Validate the creation of each missing internal topic with a dry run.

    The settings of every broker are tried, because a client may cause any broker to create the topic.
    """
    existing = {topic.name for topic in await topics.find_all(connections, [each.name for each in _INTERNAL_TOPICS])}
    # This also shows whether each address leads to its broker, because a broker describes only itself.
    brokers = await gather(_settings(connections, broker) for broker in connections.brokers)
    for topic in _INTERNAL_TOPICS:
        if topic.name not in existing:
            variants = {(each.get(topic.replicas_setting), each.get(topic.min_isr_setting)) for each in brokers}
            for replicas, min_isr in sorted(variants, key=str):
                await _validate(connections, topic, int(replicas or 1), int(min_isr or 1))


async def _validate(connections: Connections, topic: _InternalTopic, replicas: int, min_isr: int) -> None:
    row = {"name": topic.name, "num_partitions": 1, "replication_factor": replicas}
    message = {"topics": [row], "validate_only": True, "timeout_ms": connections.request_timeout_ms}
    (result,) = (await connections.request_any(Api.CREATE_TOPICS, message))["topics"]
    if result["error_code"] == ErrorCode.INVALID_REPLICATION_FACTOR:
        raise topic.error(
            f"{topic.consequence}, because {topic.replicas_setting} is {replicas}. Lower it, or add brokers."
            f" The controller refuses {topic.name}: {result['error_message']}"
        )
    if result["error_code"] != ErrorCode.TOPIC_ALREADY_EXISTS:
        check(result, f"validate the creation of {topic.name}")
    # Count the running brokers too. The dry run does not show whether a write would succeed, because the controller
    # also places replicas on stopped brokers.
    if len(connections.brokers) < min(min_isr, replicas):
        raise InspectionError(
            f"{topic.consequence}, because {topic.min_isr_setting} is {min_isr}, but the number of running brokers is"
            f" {len(connections.brokers)}. Start the others"
        )


async def _settings(connections: Connections, broker: int) -> dict[str, str | None]:
    address = connections.brokers[broker]
    subject = f"broker {broker} at its advertised address {address}"
    send = partial(connections.request, address)
    settings = await topics.describe_configs(send, topics.BROKER, str(broker), subject)
    return {row["name"]: row["value"] for row in settings}


async def _produce(connections: Connections) -> None:
    message = {"transactional_id": None, "transaction_timeout_ms": connections.request_timeout_ms}
    check(await connections.request_any(Api.INIT_PRODUCER_ID, message), "get a producer id")
