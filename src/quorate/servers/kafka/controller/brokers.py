"""Broker registration, fencing, controlled shutdown and log directories. Mirrors Kafka's ``ClusterControlManager``.

A fenced broker leads no partition and is in no ISR. Each function adds its records to a :class:`ResultBuilder`. Those
that handle a request return the response.

A change of many partitions takes several log entries (``SweepIncompleteError``). A broker's own record is in the last
entry if the broker leaves, and in the first if it returns. So after every entry, the leaders and ISRs have only brokers
that may serve.
"""

from functools import partial

from quorate.servers.kafka.controller.result_builder import ResultBuilder
from quorate.servers.kafka.metadata.image import BrokerRegistration, TopicImage
from quorate.servers.kafka.metadata.partition_state import LOST, MIGRATING, UNASSIGNED, PartitionState
from quorate.servers.kafka.metadata.replay import PROTOCOLS
from quorate.servers.kafka.protocol import ErrorCode, KafkaError, Message

FENCE, UNFENCE = 1, -1
SHUTTING_DOWN = 1
"""The values of the fields of a BrokerRegistrationChangeRecord."""
ANY_EPOCH = -2
"""The ``replaced_broker_epoch`` of a request without that field. As in Apache Kafka, it has no condition."""

_MIN_LEADER_EPOCH_MAX = 1 << 30
"""The highest leader epoch that a broker can ask for. A damaged one must not use up the range."""
_DEFAULT_FEATURE_RANGES = {"metadata.version": (1, 1)}
"""The supported range of a feature that a broker does not list. For any other feature it is (0, 0)."""


def register(builder: ResultBuilder, request: Message) -> Message:
    """Handle BrokerRegistration, from a new process or one that updates its registration. Raises KafkaError.

    A new process must name the epoch of the registration that it replaces (compare-and-swap). Otherwise the response is
    STALE_BROKER_EPOCH with that epoch, and the process tries again. A dead process cannot know the epoch of its
    successor, so its request never replaces that one, however late it arrives and whichever controller gets it.
    """
    image = builder.image
    id_, incarnation = request["broker_id"], request["incarnation_id"]
    if request["cluster_id"] != image.cluster_id:
        raise KafkaError(
            ErrorCode.INCONSISTENT_CLUSTER_ID,
            f"Expected cluster ID {image.cluster_id}, but got cluster ID {request['cluster_id']}",
        )
    known = image.brokers.get(id_)
    same = known is not None and known.incarnation == incarnation
    if known is not None and not same and builder.has_session(id_):
        raise KafkaError(ErrorCode.DUPLICATE_BROKER_REGISTRATION, "Another broker is registered with that broker id.")
    if known is not None and not same and request["replaced_broker_epoch"] not in (known.epoch, ANY_EPOCH):
        return {"error_code": ErrorCode.STALE_BROKER_EPOCH, "broker_epoch": known.epoch}
    _check_directories(builder, id_, request["log_dirs"])
    _check_features(builder, request["features"])
    for listener in request["listeners"]:
        if not 0 <= (protocol := listener["security_protocol"]) < len(PROTOCOLS):
            reason = f"Unknown security protocol {protocol} of a listener, expected 0 to {len(PROTOCOLS) - 1}"
            raise KafkaError(ErrorCode.INVALID_REGISTRATION, reason)
    if not same and (min_epoch := min(request["min_leader_epoch"], _MIN_LEADER_EPOCH_MAX)) > 0:
        # The broker has rejoined. Its logs may lack records, and have leader epochs of another history.
        builder.update_leaders_and_isr(lambda state: id_ in state.replicas, crashed=id_, min_epoch=min_epoch)
    elif known is not None and not same:
        if known.epoch == request["previous_broker_epoch"]:
            builder.update_leaders_and_isr(lambda state: id_ in state.isr, gone=id_)
        else:
            builder.update_leaders_and_isr(partial(_is_complete, id_), crashed=id_)
    epoch = known.epoch if known is not None and same else builder.next_offset
    builder.add(
        "RegisterBrokerRecord",
        {
            "broker_id": id_,
            "incarnation_id": incarnation,
            "broker_epoch": epoch,
            "end_points": request["listeners"],
            "features": request["features"],
            "rack": request["rack"],
            "fenced": known.fenced if known is not None and same else True,
            "in_controlled_shutdown": known.shutting_down if known is not None and same else False,
            "log_dirs": request["log_dirs"],
        },
    )
    return {"error_code": ErrorCode.NONE, "broker_epoch": epoch}


def _is_complete(broker: int, state: PartitionState) -> bool:
    """Return whether the metadata says that the broker has all committed records of the partition."""
    return broker in state.isr or broker in state.elr


def _check_directories(builder: ResultBuilder, id_: int, directories: list[bytes]) -> None:
    if not directories:
        raise KafkaError(ErrorCode.INVALID_REGISTRATION, "No directories specified in request")
    if any(directory in (MIGRATING, UNASSIGNED, LOST) for directory in directories):
        raise KafkaError(ErrorCode.INVALID_REGISTRATION, "Reserved directory ID in request")
    if len(set(directories)) < len(directories):
        raise KafkaError(ErrorCode.INVALID_REGISTRATION, "Duplicate directory ID in request")
    for other in builder.image.brokers.values():
        if other.id != id_ and not set(other.directories).isdisjoint(directories):
            raise KafkaError(
                ErrorCode.INVALID_REGISTRATION, f"Broker {other.id} is already registered with one of the directories"
            )


def _check_features(builder: ResultBuilder, features: list[Message]) -> None:
    """Raise KafkaError unless the broker supports every finalized feature level."""
    supported = {
        feature["name"]: (feature["min_supported_version"], feature["max_supported_version"]) for feature in features
    }
    for name, level in builder.image.features.items():
        min_level, max_level = supported.get(name, _DEFAULT_FEATURE_RANGES.get(name, (0, 0)))
        if not min_level <= level <= max_level:
            raise KafkaError(
                ErrorCode.UNSUPPORTED_VERSION,
                f"Unable to register because the broker does not support finalized version {level} of {name}. "
                f"The broker wants a version between {min_level} and {max_level}, inclusive.",
            )


def _change(builder: ResultBuilder, broker: BrokerRegistration, **fields: object) -> None:
    builder.add("BrokerRegistrationChangeRecord", {"broker_id": broker.id, "broker_epoch": broker.epoch, **fields})


def fence(builder: ResultBuilder, broker: BrokerRegistration) -> None:
    """Fence the broker, and remove it from every leadership and ISR."""
    builder.update_leaders_and_isr(lambda state: broker.id in state.isr, gone=broker.id)
    _change(builder, broker, fenced=FENCE)


def unfence(builder: ResultBuilder, broker: BrokerRegistration) -> None:
    """Unfence the broker. It may become the leader of partitions that have none."""
    if not builder.position:
        _change(builder, broker, fenced=UNFENCE)
    builder.update_leaders_and_isr(lambda state: state.leader < 0, back=broker.id)


def begin_shutdown(builder: ResultBuilder, broker: BrokerRegistration) -> None:
    """Start a controlled shutdown. The broker serves until other brokers have taken over its leaderships."""
    builder.update_leaders_and_isr(lambda state: broker.id in state.isr, gone=broker.id)
    _change(builder, broker, in_controlled_shutdown=SHUTTING_DOWN)


def lose_directories(builder: ResultBuilder, broker: BrokerRegistration, lost: list[bytes]) -> bool:
    """Move leaderships and ISRs off the broker's failed log directories. Return False if the failure was known."""
    left = [directory for directory in broker.directories if directory not in lost]
    gone = set(broker.directories).difference(left)
    if not gone:
        return False

    builder.update_leaders_and_isr(
        lambda state: broker.id in state.isr and state.directory_of(broker.id) in gone, gone=broker.id
    )
    _change(builder, broker, log_dirs=left)
    return True


def unregister(builder: ResultBuilder, request: Message) -> Message:
    """Handle UnregisterBroker. Raises KafkaError if the broker is not registered."""
    id_ = request["broker_id"]
    broker = builder.image.brokers.get(id_)
    if broker is None:
        raise KafkaError(ErrorCode.BROKER_ID_NOT_REGISTERED, f"Broker ID {id_} is not currently registered")
    # A broker that later registers with this id may have another disk.
    builder.update_leaders_and_isr(partial(_is_complete, id_), crashed=id_)
    builder.add("UnregisterBrokerRecord", {"broker_id": id_, "broker_epoch": broker.epoch})
    return {"error_code": ErrorCode.NONE}


def assign_directories(builder: ResultBuilder, request: Message) -> Message:
    """Handle AssignReplicasToDirs (KIP-858), which reports the directory of each replica. Raises KafkaError."""
    broker = builder.broker(request["broker_id"], request["broker_epoch"])
    response = []
    for directory in request["directories"]:
        topics = []
        for topic_row in directory["topics"]:
            topic = builder.image.topic_ids.get(topic_row["topic_id"])
            partitions = []
            for partition in topic_row["partitions"]:
                number = partition["partition_index"]
                error = _assign(builder, broker, directory["id"], topic, number)
                partitions.append({"partition_index": number, "error_code": error})
            topics.append({"topic_id": topic_row["topic_id"], "partitions": partitions})
        response.append({"id": directory["id"], "topics": topics})
    return {"error_code": ErrorCode.NONE, "directories": response}


def _assign(
    builder: ResultBuilder, broker: BrokerRegistration, directory: bytes, topic: TopicImage | None, number: int
) -> ErrorCode:
    if topic is None:
        return ErrorCode.UNKNOWN_TOPIC_ID
    if not 0 <= number < len(topic.partitions):
        return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    state = topic.partitions[number]
    if broker.id not in state.replicas:
        return ErrorCode.NOT_LEADER_OR_FOLLOWER
    works = directory in broker.directories
    isr = state.isr if works else tuple(replica for replica in state.isr if replica != broker.id)
    rules = builder.rules(topic, state)
    acceptable = rules.acceptable
    # The new directory decides whether this broker may lead. The old one may be offline.
    rules.acceptable = lambda id_: works and broker.active if id_ == broker.id else acceptable(id_)
    builder.change(topic, number, state, rules, isr=isr, directories={broker.id: directory})
    return ErrorCode.NONE
