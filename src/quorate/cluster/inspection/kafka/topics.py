"""Topics: their metadata, offsets and settings, and their creation, changes and deletion."""

import asyncio
from base64 import urlsafe_b64encode
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from quorate.cluster.inspection.errors import InspectionError, NotFoundError, UnreachableError
from quorate.cluster.inspection.kafka.connections import Connections, RetriableError, check, gather
from quorate.cluster.inspection.kafka.model import Partition, Topic, TopicSetting
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import UsageError
from quorate.servers.kafka.protocol import Api, ErrorCode, Message

TopicPartition = tuple[str, int]
Send = Callable[[Api, Message], Awaitable[Message]]

EARLIEST: Final = -2
LATEST: Final = -1
"""The timestamps with which ListOffsets asks for the first offset and the end."""
TOPIC: Final = 2
BROKER: Final = 4
"""The types of configuration resources."""
_TOPIC_SOURCE: Final = 1
"""The ``config_source`` of a setting that is set on the topic."""
_PROPAGATION_PAUSES: Final = (50 * MILLISECOND, 150 * MILLISECOND, 300 * MILLISECOND)
"""The pauses before a topic is reported as missing. A broker may not have heard of a new topic yet."""
_NAME_MAX: Final = 249
_SET: Final = 0
_DELETE: Final = 1
"""The operations of IncrementalAlterConfigs."""
_RESULTS: Final = {Api.CREATE_TOPICS: "topics", Api.CREATE_PARTITIONS: "results", Api.DELETE_TOPICS: "responses"}
"""The field of each response that has the results by topic."""


def _topic(row: Message) -> Topic:
    partitions = [
        Partition(
            each["partition_index"],
            each["leader_id"] if each["leader_id"] >= 0 else None,
            each["replica_nodes"],
            each["isr_nodes"],
        )
        for each in sorted(row["partitions"], key=lambda each: each["partition_index"])
    ]
    return Topic(row["name"], urlsafe_b64encode(row["topic_id"]).decode().rstrip("="), row["is_internal"], partitions)


def _check_name(name: str) -> None:
    if not (0 < len(name) <= _NAME_MAX and name.isascii()):
        raise UsageError(f"{name[:_NAME_MAX]!r} is not a topic name, expected 1 to {_NAME_MAX} ASCII characters")


async def find_all(connections: Connections, names: Iterable[str] | None) -> list[Topic]:
    """Return those of the topics that exist and that the user may describe, sorted by name, without offsets."""
    rows = (await connections.metadata(names))["topics"]
    return sorted((_topic(row) for row in rows if row["partitions"]), key=lambda topic: topic.name)


async def find(connections: Connections, name: str) -> Topic:
    """Return a topic without its offsets. Raises NotFoundError."""
    _check_name(name)
    for pause in (0, *_PROPAGATION_PAUSES):
        await asyncio.sleep(pause / SECOND)
        for row in (await connections.metadata([name]))["topics"]:
            if row["error_code"] != ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
                check(row, f"describe topic {name}")
                return _topic(row)
    raise NotFoundError(f"topic {name} does not exist")


def check_partitions(topic: Topic, partitions: Iterable[int]) -> None:
    """Raise NotFoundError unless the topic has all these partitions."""
    for partition in partitions:
        if not 0 <= partition < len(topic.partitions):
            last = len(topic.partitions) - 1
            raise NotFoundError(f"topic {topic.name} has no partition {partition}, expected 0 to {last}")


def leader_address(connections: Connections, topic: Topic, partition: int) -> str:
    """Return the address of a partition's leader. Raises RetriableError if it has none."""
    leader = topic.partitions[partition].leader if partition < len(topic.partitions) else None
    if leader is None or leader not in connections.brokers:
        raise RetriableError(f"partition {partition} of topic {topic.name} has no leader")
    return connections.brokers[leader]


# ---- offsets


async def list_offsets(
    connections: Connections,
    partitions: Collection[TopicPartition],
    timestamp: int,
    *,
    committed: bool = False,
    partial: bool = False,
) -> dict[TopicPartition, int]:
    """Return the first offset at or after ``timestamp`` in each partition, or -1 if there is none.

    With ``committed``, LATEST is the last stable offset instead of the high watermark. With ``partial``, partitions
    whose leader is missing or silent are left out.
    """
    found: dict[TopicPartition, int] = {}

    async def query(address: str, by_topic: dict[str, list[Message]]) -> None:
        rows = [{"name": name, "partitions": each} for name, each in by_topic.items()]
        message = {"replica_id": -1, "isolation_level": int(committed), "topics": rows}
        response = await connections.request(address, Api.LIST_OFFSETS, message)
        results = [(row["name"], each) for row in response["topics"] for each in row["partitions"]]
        found.update({(name, row["partition_index"]): row["offset"] for name, row in results if not row["error_code"]})
        for name, row in results:
            check(row, f"list the offsets of partition {row['partition_index']} of topic {name}")

    async def attempt() -> None:
        missing = [key for key in partitions if key not in found]
        names = {name for name, _ in missing}
        by_name = {topic.name: topic for topic in await find_all(connections, names)}
        if not partial:
            by_name |= {name: await find(connections, name) for name in names - by_name.keys()}
        by_leader: dict[str, dict[str, list[Message]]] = {}
        for name, partition in missing:
            try:
                address = leader_address(connections, by_name[name], partition)
            except RetriableError, KeyError:
                if partial:
                    continue
                raise
            row = {"partition_index": partition, "timestamp": timestamp}
            by_leader.setdefault(address, {}).setdefault(name, []).append(row)
        await gather(query(address, by_topic) for address, by_topic in by_leader.items())

    if partitions and partial:
        with suppress(UnreachableError):
            await connections.retry(attempt, connections.optional_timeout)
    elif partitions:
        await connections.retry(attempt)
    return found


async def with_offsets(connections: Connections, topics: list[Topic]) -> list[Topic]:
    """Return the topics with the offsets that their leaders report."""
    keys = [(topic.name, partition.id) for topic in topics for partition in topic.partitions]
    starts, ends = await gather(list_offsets(connections, keys, at, partial=True) for at in (EARLIEST, LATEST))
    return [
        replace(
            topic,
            partitions=[
                replace(
                    each, start_offset=starts.get((topic.name, each.id)), end_offset=ends.get((topic.name, each.id))
                )
                for each in topic.partitions
            ],
        )
        for topic in topics
    ]


# ---- administration


async def settings(connections: Connections, name: str) -> list[TopicSetting]:
    await find(connections, name)
    return await _settings(connections.request_any, name)


async def _settings(send: Send, name: str) -> list[TopicSetting]:
    rows = await describe_configs(send, TOPIC, name, f"topic {name}")
    return [TopicSetting(row["name"], row["value"], row["config_source"] == _TOPIC_SOURCE) for row in rows]


async def describe_configs(send: Send, kind: int, name: str, subject: str) -> list[Message]:
    """Return all settings of a topic or a broker with their sources and synonyms, by name. Errors name ``subject``."""
    resource = {"resource_type": kind, "resource_name": name, "configuration_keys": None}
    (result,) = (await send(Api.DESCRIBE_CONFIGS, {"resources": [resource], "include_synonyms": True}))["results"]
    check(result, f"describe the settings of {subject}")
    return sorted(result["configs"], key=lambda row: row["name"])


async def _change(
    connections: Connections, api: Api, message: Message, action: str, repeated: ErrorCode, *, needless: bool = False
) -> int:
    """Have the controller create, extend or delete a topic.

    Return 0 if the topic was changed. If there was nothing to do, the controller responds with the error code
    ``repeated``, such as TOPIC_ALREADY_EXISTS, and that code is returned.

    If the request has already been sent once and a retry gets ``repeated``, the result is 0, because the earlier
    request may have made the change. The caller can turn this off with ``needless``, if it knows that there was nothing
    to do from the start.
    """
    attempted = False

    async def attempt() -> int:
        nonlocal attempted
        # With KRaft, ``controller_id`` names an arbitrary broker, which forwards the request to the controller.
        address = connections.brokers.get((await connections.metadata([]))["controller_id"])
        retried, attempted = attempted, True
        timed = {**message, "timeout_ms": connections.request_timeout_ms}
        try:
            if address is None:
                raise RetriableError(f"cannot {action}: the cluster has no controller")
            await connections.request(address, Api.METADATA, {"topics": []})
        except RetriableError:
            attempted = retried
            raise
        response = await connections.request(address, api, timed)
        for result in response[_RESULTS[api]]:
            if result["error_code"] == repeated:
                return 0 if retried and not needless else repeated
            check(result, action)
        return 0

    return await connections.retry(attempt)


async def _await_brokers(connections: Connections, seen: Callable[[str], Awaitable[bool]]) -> None:
    """Give all brokers some time to learn of a change, so that a client that starts next finds it on any of them."""

    async def query(address: str) -> None:
        if not await seen(address):
            raise RetriableError(f"{address} has not seen the change")

    with suppress(InspectionError):
        await connections.retry(lambda: gather(map(query, connections.brokers.values())), connections.optional_timeout)


async def _await_partitions(connections: Connections, name: str, expected: Callable[[int], bool]) -> None:
    """Wait for the brokers to report an expected number of partitions. A missing topic has none."""

    async def seen(address: str) -> bool:
        message = {"topics": [{"name": name}], "allow_auto_topic_creation": False}
        rows = (await connections.request(address, Api.METADATA, message))["topics"]
        return all(expected(len(row["partitions"])) for row in rows)

    await _await_brokers(connections, seen)


async def create(
    connections: Connections, name: str, partitions: int, replication_factor: int, config: Mapping[str, str]
) -> bool:
    """Create a topic, and wait for the brokers to see it. Return False if it exists already."""
    _check_name(name)
    if not (-1 <= partitions < 1 << 31 and -1 <= replication_factor < 1 << 15):
        raise UsageError(f"cannot create topic {name}: the partition count or the replication factor is out of range")
    configs = [{"name": key, "value": value} for key, value in config.items()]
    row = {"name": name, "num_partitions": partitions, "replication_factor": replication_factor, "configs": configs}
    known = bool(await connections.retry(lambda: find_all(connections, [name])))
    action, exists = f"create topic {name}", ErrorCode.TOPIC_ALREADY_EXISTS
    existed = await _change(connections, Api.CREATE_TOPICS, {"topics": [row]}, action, exists, needless=known)
    await _await_partitions(connections, name, lambda count: count > 0)
    return not existed


async def alter(connections: Connections, name: str, partitions: int | None, config: Mapping[str, str | None]) -> None:
    """Add partitions and change settings. The settings are validated first, so that a mistake changes nothing."""
    if partitions is not None and partitions >= 1 << 31:
        raise UsageError(f"cannot alter topic {name}: the partition count is out of range")
    await connections.retry(lambda: find(connections, name))
    if None in config.values():
        # Check the names here, because a broker accepts the deletion of any name, which would hide a typo.
        known = {setting.name for setting in await connections.retry(lambda: settings(connections, name))}
        for key, value in config.items():
            if value is None and key not in known:
                raise NotFoundError(f"topic {name} has no setting {key}")
    configure = partial(alter_configs, connections.request_any, TOPIC, name, config, f"topic {name}")
    if partitions is not None:
        if config:
            await connections.retry(partial(configure, validate_only=True))
        await _extend(connections, name, partitions)
    if config:
        await connections.retry(configure)
        await _await_brokers(connections, partial(_has_settings, connections, name, config))


async def _extend(connections: Connections, name: str, partitions: int) -> None:
    message = {"topics": [{"name": name, "count": partitions, "assignments": None}]}
    # The controller returns INVALID_PARTITIONS both for the current count and for a lower one.
    await _change(connections, Api.CREATE_PARTITIONS, message, f"alter topic {name}", ErrorCode.INVALID_PARTITIONS)
    await _await_partitions(connections, name, lambda count: count >= partitions)
    count = len((await connections.retry(lambda: find(connections, name))).partitions)
    if count > partitions:
        raise InspectionError(f"cannot alter topic {name}: it has {count} partitions, and Kafka cannot remove any")


async def alter_configs(
    send: Send, kind: int, name: str, config: Mapping[str, str | None], subject: str, *, validate_only: bool = False
) -> None:
    """Change the settings of a topic or a broker. None restores a setting's default. Errors name ``subject``."""
    rows = [
        {"name": key, "config_operation": _DELETE if value is None else _SET, "value": value}
        for key, value in config.items()
    ]
    resource = {"resource_type": kind, "resource_name": name, "configs": rows}
    message = {"resources": [resource], "validate_only": validate_only}
    for result in (await send(Api.INCREMENTAL_ALTER_CONFIGS, message))["responses"]:
        check(result, f"alter {subject}")


async def _has_settings(connections: Connections, name: str, config: Mapping[str, str | None], address: str) -> bool:
    found = await _settings(partial(connections.request, address), name)
    own = {setting.name: setting.value for setting in found if setting.overridden}
    return all(_normalized(own.get(key)) == _normalized(value) for key, value in config.items())


def _normalized(value: str | None) -> object:
    """Return a form of a setting's value that is the same before and after a broker has parsed it."""
    if value is None:
        return None
    with suppress(ValueError):
        return float(value)
    return {part.strip().lower() for part in value.split(",")}


async def delete(connections: Connections, name: str) -> None:
    _check_name(name)
    missing = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    if await _change(connections, Api.DELETE_TOPICS, {"topic_names": [name]}, f"delete topic {name}", missing):
        raise NotFoundError(f"topic {name} does not exist")
    await _await_partitions(connections, name, lambda count: count == 0)
