"""CreateTopics (versions 2 to 7), DeleteTopics (1 to 6) and CreatePartitions (0 to 3).

The error codes and messages are those of Kafka's ``ReplicationControlManager``.
"""

import re
from collections.abc import Collection, Iterable, Sequence

from quorate.servers.kafka.controller.configs import creation_settings, effective_settings
from quorate.servers.kafka.controller.replica_placement import StripedReplicaPlacer
from quorate.servers.kafka.controller.result_builder import ResultBuilder, duplicates, result
from quorate.servers.kafka.metadata.image import TOPIC, TopicImage, folded_name
from quorate.servers.kafka.metadata.partition_state import PartitionState
from quorate.servers.kafka.metadata.replay import partition_record
from quorate.servers.kafka.protocol import ErrorCode, KafkaError, Message

NO_ID = bytes(16)
METADATA_TOPIC = "__cluster_metadata"
NAME_MAX = 249
PARTITIONS_MAX = 10_000
"""The maximum number of partitions that one request may create."""

_NAME = re.compile(r"[A-Za-z0-9._-]+")
_FENCED = "are fenced or in controlled shutdown."
_NO_PARTITION = "This server does not host this topic-partition."
_NO_TOPIC_ID = "This server does not host this topic ID."


def check_name(name: str) -> None:
    """Raise KafkaError (INVALID_TOPIC_EXCEPTION) unless ``name`` is a valid topic name."""
    if not name:
        reason = "the empty string is not allowed"
    elif name in (".", ".."):
        reason = f"'{name}' is not allowed"
    elif len(name) > NAME_MAX:
        reason = f"the length of '{name}' is longer than the max allowed length {NAME_MAX}"
    elif not _NAME.fullmatch(name):
        reason = f"'{name}' contains one or more characters other than ASCII alphanumerics, '.', '_' and '-'"
    else:
        return
    raise KafkaError(ErrorCode.INVALID_TOPIC_EXCEPTION, f"Topic name is invalid: {reason}")


def create(builder: ResultBuilder, request: Message) -> Message:
    """Handle CreateTopics. With ``validate_only``, the caller discards the records."""
    repeated = duplicates([topic["name"] for topic in request["topics"]])
    created: dict[str, list[str]] = {}
    responses = []
    left = PARTITIONS_MAX
    for topic_row in request["topics"]:
        name = topic_row["name"]
        if name in repeated:
            continue
        kept = len(builder.records)
        try:
            if name == METADATA_TOPIC:
                raise KafkaError(
                    ErrorCode.INVALID_REQUEST, f"Creation of internal topic {METADATA_TOPIC} is prohibited."
                )
            if name in builder.image.topics:
                raise KafkaError(ErrorCode.TOPIC_ALREADY_EXISTS, f"Topic '{name}' already exists.")
            check_name(name)
            key = folded_name(name)
            for other in (*builder.image.similar_names.get(key, ()), *created.get(key, ())):
                _check_collision(builder, name, other)
            response, count = _create(builder, topic_row, left)
            left -= count
            created.setdefault(key, []).append(name)
            responses.append(response)
        except KafkaError as error:
            del builder.records[kept:]
            responses.append({"name": name, **result(error)})
    return {"topics": responses + _repeated(repeated)}


def _check_collision(builder: ResultBuilder, name: str, other: str) -> None:
    """Raise KafkaError (INVALID_TOPIC_EXCEPTION) if the two topics cannot both exist."""
    message = f"Topic '{name}' collides with existing topic: {other}"
    if _in_metrics(name) == _in_metrics(other):
        raise KafkaError(ErrorCode.INVALID_TOPIC_EXCEPTION, message)
    if builder.ignores_case and name.lower() == other.lower():
        # Topics that share their directories would overwrite each other's records.
        raise KafkaError(
            ErrorCode.INVALID_TOPIC_EXCEPTION, f"{message} (the file system of the log directories ignores case)"
        )


def _in_metrics(name: str) -> str:
    """Return the topic's name in metrics, where dots become underscores. No two topics may share it."""
    return name.replace(".", "_")


def _check_partition_limit(count: int, left: int) -> None:
    """Raise KafkaError if ``count`` exceeds the partitions that the request may still create."""
    if count > left:
        raise KafkaError(
            ErrorCode.POLICY_VIOLATION, f"Excessively large number of partitions per request: at most {PARTITIONS_MAX}."
        )


def _repeated(names: Collection[str]) -> list[Message]:
    error = KafkaError(ErrorCode.INVALID_REQUEST, "Duplicate topic name.")
    return [{"name": name, **result(error)} for name in sorted(names)]


def _create(builder: ResultBuilder, topic_row: Message, left: int) -> tuple[Message, int]:
    name = topic_row["name"]
    settings = creation_settings(name, topic_row["configs"])
    if topic_row["assignments"]:
        _check_partition_limit(len(topic_row["assignments"]), left)
        partitions = _assigned(builder, topic_row)
    else:
        partitions = _placed(builder, topic_row, left)
    topic_id = new_id(builder)
    builder.add("TopicRecord", {"name": name, "topic_id": topic_id})
    for key, value in settings.items():
        builder.add("ConfigRecord", {"resource_type": TOPIC, "resource_name": name, "name": key, "value": value})
    builder.records += [partition_record(topic_id, number, state) for number, state in enumerate(partitions)]
    response = {
        "name": name,
        "topic_id": topic_id,
        **result(),
        "num_partitions": len(partitions),
        "replication_factor": len(partitions[0].replicas),
        "configs": effective_settings(builder, settings),
    }
    return response, len(partitions)


def new_id(builder: ResultBuilder) -> bytes:
    """Return an unused random UUID (version 4). Its text never starts with ``-``, which looks like an option."""
    while True:
        drawn = bytearray(builder.random.randbytes(16))
        drawn[6] = drawn[6] & 0x0F | 0x40
        drawn[8] = drawn[8] & 0x3F | 0x80
        if drawn[0] >> 2 != 62 and bytes(drawn) not in builder.image.topic_ids:
            return bytes(drawn)


def _new(builder: ResultBuilder, replicas: Sequence[int], isr: Sequence[int]) -> PartitionState:
    directories = tuple(builder.default_directory(replica) for replica in replicas)
    return PartitionState(isr[0], 0, 0, tuple(isr), tuple(replicas), directories=directories)


def _placed(builder: ResultBuilder, topic_row: Message, left: int) -> list[PartitionState]:
    count, factor = topic_row["num_partitions"], topic_row["replication_factor"]
    if factor < -1 or factor == 0:
        raise KafkaError(
            ErrorCode.INVALID_REPLICATION_FACTOR,
            "Replication factor must be larger than 0, or -1 to use the default value.",
        )
    if count < -1 or count == 0:
        raise KafkaError(ErrorCode.INVALID_PARTITIONS, "Number of partitions was set to an invalid non-positive value.")
    count = builder.get("num.partitions") if count == -1 else count
    factor = builder.get("default.replication.factor") if factor == -1 else factor
    _check_partition_limit(count, left)
    try:
        return _new_partitions(builder, count, factor)
    except KafkaError as error:
        raise KafkaError(error.code, f"Unable to replicate the partition {factor} time(s): {error.message}") from None


def _new_partitions(builder: ResultBuilder, count: int, factor: int) -> list[PartitionState]:
    placer = StripedReplicaPlacer(builder.image.brokers.values(), builder.random)
    found = []
    for _ in range(count):
        replicas = placer.choose_replicas(factor)
        # The first replica is active, or ``choose_replicas`` would have failed.
        found.append(_new(builder, replicas, [replica for replica in replicas if builder.is_active(replica)]))
    return found


def _assigned(builder: ResultBuilder, topic_row: Message) -> list[PartitionState]:
    for field, name in (("replication_factor", "replication factor"), ("num_partitions", "numPartitions")):
        if topic_row[field] != -1:
            raise KafkaError(
                ErrorCode.INVALID_REQUEST,
                f"A manual partition assignment was specified, but {name} was not set to -1.",
            )
    found: dict[int, PartitionState] = {}
    factor = None
    for assignment in topic_row["assignments"]:
        number, replicas = assignment["partition_index"], assignment["broker_ids"]
        if number in found:
            raise KafkaError(
                ErrorCode.INVALID_REPLICA_ASSIGNMENT,
                f"Found multiple manual partition assignments for partition {number}",
            )
        found[number] = _manual_partition(builder, number, replicas, factor)
        factor = len(replicas)
    if set(found) != set(range(len(found))):
        raise KafkaError(
            ErrorCode.INVALID_REPLICA_ASSIGNMENT, "partitions should be a consecutive 0-based integer sequence"
        )
    return [found[number] for number in range(len(found))]


def _manual_partition(builder: ResultBuilder, number: int, replicas: list[int], factor: int | None) -> PartitionState:
    check_assignment(builder, replicas, factor)
    isr = [replica for replica in replicas if builder.is_active(replica)]
    if not isr:
        raise KafkaError(
            ErrorCode.INVALID_REPLICA_ASSIGNMENT,
            f"All brokers specified in the manual partition assignment for partition {number} {_FENCED}",
        )
    return _new(builder, replicas, isr)


def check_assignment(builder: ResultBuilder, replicas: list[int], factor: int | None) -> None:
    """Validate a manual assignment. ``factor`` is the required number of replicas, or None for any.

    Raises:
        KafkaError: INVALID_REPLICA_ASSIGNMENT.
    """
    reason = None
    if not replicas:
        reason = "an empty replica list."
    last = None
    for replica in sorted(replicas):
        if replica not in builder.image.brokers:
            reason = f"broker {replica}, but no such broker is registered."
        elif replica == last:
            reason = f"the broker {replica} more than once."
        if reason:
            break
        last = replica
    if not reason and factor is not None and len(replicas) != factor:
        reason = (
            f"a partition with {len(replicas)} replica(s), but this is not consistent with previous partitions, "
            f"which have {factor} replica(s)."
        )
    if reason:
        raise KafkaError(ErrorCode.INVALID_REPLICA_ASSIGNMENT, f"The manual partition assignment includes {reason}")


def delete(builder: ResultBuilder, request: Message) -> Message:
    """Handle DeleteTopics, by name (``topic_names``, up to version 5) or by name or id (``topics``).

    Raises:
        KafkaError: TOPIC_DELETION_DISABLED.
    """
    if not builder.get("delete.topic.enable"):
        raise KafkaError(ErrorCode.TOPIC_DELETION_DISABLED)
    names_and_ids = [(name, NO_ID) for name in request["topic_names"]]
    names_and_ids += [(topic["name"], topic["topic_id"]) for topic in request["topics"]]
    responses = []
    repeated = duplicates(names_and_ids)
    found: set[bytes] = set()
    for name, topic_id in dict.fromkeys(names_and_ids):
        try:
            topic = _to_delete(builder, name, topic_id, (name, topic_id) in repeated)
            if topic.id in found:
                raise KafkaError(
                    ErrorCode.INVALID_REQUEST, "The provided topic name maps to an ID that was already supplied."
                )
            found.add(topic.id)
            builder.add("RemoveTopicRecord", {"topic_id": topic.id})
            responses.append({"name": topic.name, "topic_id": topic.id, **result()})
        except KafkaError as error:
            responses.append({"name": name, "topic_id": topic_id, **result(error)})
    return {"responses": responses}


def _to_delete(builder: ResultBuilder, name: str | None, topic_id: bytes, repeated: bool) -> TopicImage:
    image = builder.image
    if name is not None and topic_id != NO_ID:
        raise KafkaError(ErrorCode.INVALID_REQUEST, "You may not specify both topic name and topic id.")
    if name is None and topic_id == NO_ID:
        raise KafkaError(ErrorCode.INVALID_REQUEST, "Neither topic name nor id were specified.")
    if repeated:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"Duplicate topic {'id' if name is None else 'name'}.")
    topic = image.topic_ids.get(topic_id) if name is None else image.topics.get(name)
    if topic is None:
        if name is None:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_ID, _NO_TOPIC_ID)
        raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, _NO_PARTITION)
    return topic


def create_partitions(builder: ResultBuilder, request: Message) -> Message:
    """Handle CreatePartitions. With ``validate_only``, the caller discards the records."""
    repeated = duplicates([topic["name"] for topic in request["topics"]])
    responses = _repeated(repeated)
    left = PARTITIONS_MAX
    for topic_row in request["topics"]:
        name = topic_row["name"]
        if name in repeated:
            continue
        try:
            topic = builder.image.topics.get(name)
            if topic is None:
                raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
            first = len(topic.partitions)
            added = list(_added(builder, topic, topic_row, left))
            left -= len(added)
            builder.records += [partition_record(topic.id, first + index, state) for index, state in enumerate(added)]
            responses.append({"name": name, **result()})
        except KafkaError as failure:
            responses.append({"name": name, **result(failure)})
    return {"results": responses}


def _added(builder: ResultBuilder, topic: TopicImage, topic_row: Message, left: int) -> Iterable[PartitionState]:
    current, count = len(topic.partitions), topic_row["count"]
    if count == current:
        raise KafkaError(ErrorCode.INVALID_PARTITIONS, f"Topic already has {current} partition(s).")
    if count < current:
        raise KafkaError(
            ErrorCode.INVALID_PARTITIONS,
            f"The topic {topic.name} currently has {current} partition(s); {count} would not be an increase.",
        )
    more = count - current
    _check_partition_limit(more, left)
    factor = len(topic.partitions[0].replicas)
    assignments = topic_row["assignments"]
    if assignments is None:
        return _new_partitions(builder, more, factor)
    if len(assignments) != more:
        raise KafkaError(
            ErrorCode.INVALID_REPLICA_ASSIGNMENT,
            f"Attempted to add {more} additional partition(s), but only {len(assignments)} assignment(s) were "
            "specified.",
        )
    return [
        _manual_partition(builder, current + index, assignment["broker_ids"], factor)
        for index, assignment in enumerate(assignments)
    ]
