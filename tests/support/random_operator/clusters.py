"""The clusters on which the random operator works. Each is made from an empty folder and a ``System``."""

from collections.abc import Callable

from tests.support.random_operator.consul import Consul
from tests.support.random_operator.driver import Driver
from tests.support.random_operator.kafka import DefaultKafka, Kafka, Quorum, SlowKafka
from tests.support.random_operator.kafka_roles import KafkaRoles
from tests.support.random_operator.store import Store
from tests.support.random_operator.zookeeper import ZooKeeper

CLUSTERS: dict[str, Callable[..., Driver]] = {
    "store": Store,
    "consul": Consul,
    "zookeeper": ZooKeeper,
    "zookeeper-standalone": lambda root, system, **kind: ZooKeeper(root, system, 1, **kind),
    "kafka-static": lambda root, system, **kind: Kafka(root, system, Quorum.STATIC, **kind),
    "kafka-dynamic": lambda root, system, **kind: Kafka(root, system, Quorum.DYNAMIC, **kind),
    "kafka-image": lambda root, system, **kind: Kafka(root, system, Quorum.IMAGE, **kind),
    "kafka-defaults": lambda root, system, **kind: DefaultKafka(root, system, Quorum.STATIC, **kind),
    "kafka-single": lambda root, system, **kind: Kafka(root, system, Quorum.STATIC, 1, **kind),
    "slow-kafka": lambda root, system: SlowKafka(root, system, Quorum.IMAGE),
    "roles-static": lambda root, system: KafkaRoles(root, system, Quorum.STATIC),
    "roles-dynamic": lambda root, system: KafkaRoles(root, system, Quorum.DYNAMIC),
    "roles-image": lambda root, system: KafkaRoles(root, system, Quorum.IMAGE),
}
