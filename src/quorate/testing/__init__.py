"""Real clusters for tests. They start in about a second, support fault injection, and end with the test.

    from quorate.testing import Cluster

    with Cluster(zookeeper=3) as cluster:
        client = KazooClient(cluster.zookeeper.hosts)
        cluster.zookeeper.leader.kill()

pytest discovers the fixtures in ``quorate.fixtures`` automatically: a test with the parameter ``zookeeper`` gets an
empty, healthy ensemble.
"""

from quorate.cluster.control_client import ClusterError
from quorate.testing.cluster import Cluster
from quorate.testing.members import Member, Service

__all__ = ["Cluster", "ClusterError", "Member", "Service"]
