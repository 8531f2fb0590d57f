"""Real clusters for tests. They start in about a second, support fault injection, and end with the test.

    from quorate.testing import Cluster

    with Cluster(zookeeper=3) as cluster:
        client = KazooClient(cluster.zookeeper.hosts)
        cluster.zookeeper.leader.kill()

pytest discovers the fixtures in ``quorate.fixtures`` automatically: a test with the parameter ``zookeeper`` gets an
empty, healthy ensemble.
"""

from quorate.common.extras import require_servers
from quorate.testing.mysql import MySqlService

require_servers("quorate.testing")

from quorate.cluster.control_client import ClusterError
from quorate.cluster.inspection.kafka import Partition, Record
from quorate.faults.request_log import LoggedRequest
from quorate.testing.cluster import Cluster
from quorate.testing.consul import RegistryService
from quorate.testing.containers.installed import PostgresContainer, RedisContainer
from quorate.testing.containers.kafka import KafkaContainer
from quorate.testing.coordinator_crash import crash_coordinator
from quorate.testing.faults import FaultRule, RequestFaults, Selection
from quorate.testing.http import RecordedHttpService
from quorate.testing.kafka import KafkaService
from quorate.testing.members import Member, Service
from quorate.testing.postgres import PostgresService
from quorate.testing.redis import RedisService, SentinelService
from quorate.testing.specs import Kafka, Kv, MariaDb, MySql, Postgres, Redis, Registry, Sentinel, ZooKeeper
from quorate.testing.store import KvService
from quorate.testing.zookeeper import ZooKeeperService

__all__ = [
    "Cluster",
    "ClusterError",
    "FaultRule",
    "Kafka",
    "KafkaContainer",
    "KafkaService",
    "Kv",
    "KvService",
    "LoggedRequest",
    "MariaDb",
    "Member",
    "MySql",
    "MySqlService",
    "Partition",
    "Postgres",
    "PostgresContainer",
    "PostgresService",
    "Record",
    "RecordedHttpService",
    "Redis",
    "RedisContainer",
    "RedisService",
    "Registry",
    "RegistryService",
    "RequestFaults",
    "Selection",
    "Sentinel",
    "SentinelService",
    "Service",
    "ZooKeeper",
    "ZooKeeperService",
    "crash_coordinator",
]
