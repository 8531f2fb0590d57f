"""The replay of metadata records into an image (Kafka's ``MetadataDelta.replay``).

The records are those of Apache Kafka's ``__cluster_metadata`` (``metadata/src/main/resources/common/metadata``). A
record states a result, not a request. Replay makes no decisions, so every node gets the same image, whatever its
version and configuration.
"""

from collections.abc import Callable, Iterable
from copy import copy

from quorate.errors import RemoteProtocolError
from quorate.servers.kafka.metadata.acls import acl_of
from quorate.servers.kafka.metadata.image import (
    TOPIC,
    BrokerRegistration,
    Endpoint,
    MetadataDelta,
    MetadataImage,
    TopicImage,
    folded_name,
)
from quorate.servers.kafka.metadata.partition_state import MIGRATING, PartitionState
from quorate.servers.kafka.protocol import Message

MetadataRecord = tuple[str, Message]
"""Kafka's name of the record type, and the record's fields."""

PROTOCOLS = ("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL")
"""The security protocols, indexed by their codes in records and requests."""

_KEEP_LEADER = -2
"""The ``leader`` of a PartitionChangeRecord that leaves the leader and its epoch unchanged."""


def replay(image: MetadataImage, records: Iterable[MetadataRecord], delta: MetadataDelta) -> None:
    """Apply records to the image. Raises RemoteProtocolError if a record is unsupported or contradicts the image."""
    for name, message in records:
        image.offset += 1
        apply = _REPLAYS.get(name)
        if apply is None:
            raise RemoteProtocolError(f"metadata record {image.offset} is a {name}, which is not supported")
        try:
            apply(image, message, delta)
        except KeyError as error:
            raise RemoteProtocolError(
                f"metadata record {image.offset}, a {name}, refers to {error}, which does not exist"
            ) from None


# ---- brokers


def _register(image: MetadataImage, message: Message, delta: MetadataDelta) -> None:
    endpoints = {
        point["name"]: Endpoint(point["host"], point["port"], PROTOCOLS[point["security_protocol"]])
        for point in message["end_points"]
    }
    features = {
        feature["name"]: (feature["min_supported_version"], feature["max_supported_version"])
        for feature in message["features"]
    }
    broker = BrokerRegistration(
        message["broker_id"],
        message["broker_epoch"],
        message["incarnation_id"],
        endpoints,
        message["rack"],
        tuple(message.get("log_dirs") or ()),
        features,
    )
    broker.cordoned = tuple(message.get("cordoned_log_dirs") or ())
    broker.fenced = message["fenced"]
    broker.shutting_down = message.get("in_controlled_shutdown", False)
    image.brokers[broker.id] = broker
    delta.brokers.add(broker.id)


def _unregister(image: MetadataImage, message: Message, delta: MetadataDelta) -> None:
    del image.brokers[message["broker_id"]]
    delta.brokers.add(message["broker_id"])


def _change_broker(image: MetadataImage, message: Message, delta: MetadataDelta) -> None:
    broker = copy(image.brokers[message["broker_id"]])
    fenced, shutting_down = message.get("fenced", 0), message.get("in_controlled_shutdown", 0)
    if fenced:
        # 1 fences, -1 unfences
        broker.fenced = fenced > 0
    if shutting_down:
        broker.shutting_down = shutting_down > 0
    if message.get("log_dirs"):
        broker.directories = tuple(message["log_dirs"])
    if message.get("cordoned_log_dirs") is not None:
        broker.cordoned = tuple(message["cordoned_log_dirs"])
    image.brokers[broker.id] = broker
    delta.brokers.add(broker.id)


def _fence(image: MetadataImage, message: Message, delta: MetadataDelta) -> None:
    """Replay a FenceBrokerRecord, which only old metadata versions use."""
    _change_broker(image, {"broker_id": message["id"], "fenced": 1}, delta)


def _unfence(image: MetadataImage, message: Message, delta: MetadataDelta) -> None:
    _change_broker(image, {"broker_id": message["id"], "fenced": -1}, delta)


# ---- topics


def _topic(image: MetadataImage, message: Message, delta: MetadataDelta) -> None:
    topic = TopicImage(message["name"], message["topic_id"], [])
    image.topics[topic.name] = image.topic_ids[topic.id] = topic
    key = folded_name(topic.name)
    image.similar_names[key] = (*image.similar_names.get(key, ()), topic.name)
    delta.topics[topic.name] = set()


def _remove_topic(image: MetadataImage, message: Message, delta: MetadataDelta) -> None:
    topic = image.topic_ids.pop(message["topic_id"])
    del image.topics[topic.name]
    image.reassigning -= {(topic.name, number) for number in range(len(topic.partitions))}
    key = folded_name(topic.name)
    if others := tuple(name for name in image.similar_names.pop(key) if name != topic.name):
        image.similar_names[key] = others
    if image.configs.pop((TOPIC, topic.name), None) is not None:
        delta.configs.add((TOPIC, topic.name))
    delta.topics.pop(topic.name, None)
    delta.deleted[topic.id] = topic


def _partition(image: MetadataImage, message: Message, delta: MetadataDelta) -> None:
    topic = image.topic_ids[message["topic_id"]]
    number = message["partition_id"]
    replicas = tuple(message["replicas"])
    state = PartitionState(
        message["leader"],
        message["leader_epoch"],
        message["partition_epoch"],
        tuple(message["isr"]),
        replicas,
        adding=tuple(message["adding_replicas"]),
        removing=tuple(message["removing_replicas"]),
        elr=tuple(message.get("eligible_leader_replicas") or ()),
        recovering=message.get("leader_recovery_state", 0) == 1,
        accepted_epoch=message.get("accepted_epoch", -1),
        possible_loss=message.get("possible_loss", False),
        last_known_elr=tuple(message.get("last_known_elr") or ()),
        directories=tuple(message.get("directories") or (MIGRATING,) * len(replicas)),
    )
    if number == len(topic.partitions):
        topic.partitions.append(state)
    elif number < len(topic.partitions):
        topic.partitions[number] = state
    else:
        raise RemoteProtocolError(
            f"metadata has partition {number} of {topic.name!r} before partition {len(topic.partitions)}"
        )
    _partition_changed(image, topic, number, delta)


def _change_partition(image: MetadataImage, message: Message, delta: MetadataDelta) -> None:
    topic = image.topic_ids[message["topic_id"]]
    number = message["partition_id"]
    old = topic.partitions[number]
    leader = message.get("leader", _KEEP_LEADER)
    recovery = message.get("leader_recovery_state", -1)
    possible_loss = message.get("possible_loss", -1)

    def ids(name: str, otherwise: tuple[int, ...]) -> tuple[int, ...]:
        found = message.get(name)
        return otherwise if found is None else tuple(found)

    replicas = ids("replicas", old.replicas)
    directories = message.get("directories")
    if directories is None:
        known = dict(zip(old.replicas, old.directories, strict=True))
        directories = [known.get(replica, MIGRATING) for replica in replicas]
    topic.partitions[number] = PartitionState(
        old.leader if leader == _KEEP_LEADER else leader,
        old.leader_epoch + (leader != _KEEP_LEADER),
        old.partition_epoch + 1,
        ids("isr", old.isr),
        replicas,
        adding=ids("adding_replicas", old.adding),
        removing=ids("removing_replicas", old.removing),
        elr=ids("eligible_leader_replicas", old.elr),
        recovering=old.recovering if recovery == -1 else recovery == 1,
        accepted_epoch=max(old.accepted_epoch, message.get("accepted_epoch", -1)),
        possible_loss=old.possible_loss if possible_loss == -1 else possible_loss == 1,
        last_known_elr=ids("last_known_elr", old.last_known_elr),
        directories=tuple(directories),
    )
    _partition_changed(image, topic, number, delta)


def _partition_changed(image: MetadataImage, topic: TopicImage, number: int, delta: MetadataDelta) -> None:
    state = topic.partitions[number]
    if state.adding or state.removing:
        image.reassigning.add((topic.name, number))
    else:
        image.reassigning.discard((topic.name, number))
    delta.topics.setdefault(topic.name, set()).add(number)


def _clear_elr(image: MetadataImage, message: Message, delta: MetadataDelta) -> None:
    """Replay a ClearElrRecord. An empty name means all topics.

    Apache Kafka writes this record when ``min.insync.replicas`` changes.
    """
    name = message["topic_name"]
    cleared: Message = {"eligible_leader_replicas": [], "last_known_elr": []}
    for topic in [topic for topic in image.topics.values() if name in ("", topic.name)]:
        for number, state in enumerate(topic.partitions):
            if state.elr or state.last_known_elr:
                _change_partition(image, {"topic_id": topic.id, "partition_id": number, **cleared}, delta)


def partition_record(topic_id: bytes, number: int, state: PartitionState) -> MetadataRecord:
    """Return the PartitionRecord with the complete state of a partition."""
    return "PartitionRecord", {
        "partition_id": number,
        "topic_id": topic_id,
        "replicas": list(state.replicas),
        "isr": list(state.isr),
        "removing_replicas": list(state.removing),
        "adding_replicas": list(state.adding),
        "leader": state.leader,
        "leader_recovery_state": int(state.recovering),
        "accepted_epoch": state.accepted_epoch,
        "possible_loss": state.possible_loss,
        "leader_epoch": state.leader_epoch,
        "partition_epoch": state.partition_epoch,
        "directories": list(state.directories),
        "eligible_leader_replicas": list(state.elr) or None,
        "last_known_elr": list(state.last_known_elr) or None,
    }


_CHANGES = (
    ("isr", "isr"),
    ("replicas", "replicas"),
    ("removing_replicas", "removing"),
    ("adding_replicas", "adding"),
    ("eligible_leader_replicas", "elr"),
    ("last_known_elr", "last_known_elr"),
    ("directories", "directories"),
)


def change_record(topic_id: bytes, number: int, old: PartitionState, new: PartitionState) -> MetadataRecord:
    """Return the PartitionChangeRecord that turns ``old`` into ``new``."""
    message: Message = {"partition_id": number, "topic_id": topic_id}
    for field, name in _CHANGES:
        if getattr(old, name) != getattr(new, name):
            message[field] = list(getattr(new, name))
    if new.leader_epoch != old.leader_epoch:
        message["leader"] = new.leader
    if new.recovering != old.recovering:
        message["leader_recovery_state"] = int(new.recovering)
    if new.possible_loss != old.possible_loss:
        message["possible_loss"] = int(new.possible_loss)
    if new.accepted_epoch != old.accepted_epoch:
        message["accepted_epoch"] = new.accepted_epoch
    return "PartitionChangeRecord", message


# ---- configs, features, producer ids, quotas, credentials and ACLs


def _config(image: MetadataImage, message: Message, delta: MetadataDelta) -> None:
    key = message["resource_type"], message["resource_name"]
    settings = dict(image.configs.get(key, {}))
    if message["value"] is None:
        settings.pop(message["name"], None)
    else:
        settings[message["name"]] = message["value"]
    if settings:
        image.configs[key] = settings
    else:
        image.configs.pop(key, None)
    delta.configs.add(key)


def _feature(image: MetadataImage, message: Message, delta: MetadataDelta) -> None:
    if message["feature_level"]:
        image.features[message["name"]] = message["feature_level"]
    else:
        image.features.pop(message["name"], None)
    image.features_epoch = image.offset
    delta.features = True


def _producer_ids(image: MetadataImage, message: Message, delta: MetadataDelta) -> None:
    image.next_producer_id = message["next_producer_id"]


def _quota(image: MetadataImage, message: Message, delta: MetadataDelta) -> None:
    entity = tuple(sorted((part["entity_type"], part["entity_name"]) for part in message["entity"]))
    quotas = dict(image.quotas.get(entity, {}))
    if message["remove"]:
        quotas.pop(message["key"], None)
    else:
        quotas[message["key"]] = message["value"]
    if quotas:
        image.quotas[entity] = quotas
    else:
        image.quotas.pop(entity, None)
    delta.quotas = True


def _scram(image: MetadataImage, message: Message, delta: MetadataDelta) -> None:
    key = message["name"], message["mechanism"]
    image.scram[key] = message["salt"], message["stored_key"], message["server_key"], message["iterations"]
    delta.scram.add(message["name"])


def _remove_scram(image: MetadataImage, message: Message, delta: MetadataDelta) -> None:
    del image.scram[message["name"], message["mechanism"]]
    delta.scram.add(message["name"])


def _acl(image: MetadataImage, message: Message, delta: MetadataDelta) -> None:
    image.acls[message["id"]] = acl_of(message)
    delta.acls = True


def _remove_acl(image: MetadataImage, message: Message, delta: MetadataDelta) -> None:
    del image.acls[message["id"]]
    delta.acls = True


def _ignore(image: MetadataImage, message: Message, delta: MetadataDelta) -> None:
    """Skip a record that concerns Kafka's own controllers, or that only advances the log."""


_REPLAYS: dict[str, Callable[[MetadataImage, Message, MetadataDelta], None]] = {
    "RegisterBrokerRecord": _register,
    "UnregisterBrokerRecord": _unregister,
    "BrokerRegistrationChangeRecord": _change_broker,
    "FenceBrokerRecord": _fence,
    "UnfenceBrokerRecord": _unfence,
    "TopicRecord": _topic,
    "RemoveTopicRecord": _remove_topic,
    "PartitionRecord": _partition,
    "PartitionChangeRecord": _change_partition,
    "ClearElrRecord": _clear_elr,
    "ConfigRecord": _config,
    "FeatureLevelRecord": _feature,
    "ProducerIdsRecord": _producer_ids,
    "ClientQuotaRecord": _quota,
    "UserScramCredentialRecord": _scram,
    "RemoveUserScramCredentialRecord": _remove_scram,
    "AccessControlEntryRecord": _acl,
    "RemoveAccessControlEntryRecord": _remove_acl,
    "NoOpRecord": _ignore,
    "RegisterControllerRecord": _ignore,
    "ZkMigrationStateRecord": _ignore,
}


def is_known(name: str) -> bool:
    """Return whether records of this type can be replayed."""
    return name in _REPLAYS
