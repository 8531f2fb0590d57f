"""Real clusters for tests: started in a second, broken on purpose, and gone with the test.

    from quorate.testing import Cluster

    with Cluster(zookeeper=3) as cluster:
        client = KazooClient(cluster.zookeeper.hosts)
        cluster.zookeeper.leader.kill()

pytest finds its fixtures by itself (``quorate.fixtures``): a test that takes ``zookeeper`` gets an ensemble, empty and whole.
"""

from quorate.cluster.control_client import ClusterError
from quorate.testing.cluster import Cluster
from quorate.testing.members import Member, Service

__all__ = ["Cluster", "ClusterError", "Member", "Service"]
