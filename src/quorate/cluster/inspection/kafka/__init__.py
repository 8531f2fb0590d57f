"""A Kafka client for topics, records and groups.

It negotiates the version of each request, but is tested only with Quorate and Apache Kafka 4.4.

``client`` is the entry point, and ``model`` has its results. ``security`` reads client properties files.
``connections`` sends and retries requests, for ``topics``, ``producer``, ``consumer``, ``search`` and ``groups``.
"""

from quorate.cluster.inspection.kafka.client import KafkaClient
from quorate.cluster.inspection.kafka.model import (
    Broker,
    ClusterInfo,
    Group,
    GroupMember,
    GroupOffset,
    NewRecord,
    OffsetReset,
    Partition,
    Record,
    ResetTarget,
    SearchResult,
    Topic,
    TopicSetting,
)
from quorate.cluster.inspection.kafka.security import ClientProperties, read_client_properties
from quorate.servers.kafka.client.login import Login

__all__ = [
    "Broker",
    "ClientProperties",
    "ClusterInfo",
    "Group",
    "GroupMember",
    "GroupOffset",
    "KafkaClient",
    "Login",
    "NewRecord",
    "OffsetReset",
    "Partition",
    "Record",
    "ResetTarget",
    "SearchResult",
    "Topic",
    "TopicSetting",
    "read_client_properties",
]
