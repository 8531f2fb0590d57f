"""Kills ZooKeeper's leader, and checks that the data has survived. It needs kazoo."""

from kazoo.client import KazooClient


def test_an_order_outlives_the_leader(zookeeper):
    client = KazooClient(zookeeper.hosts)
    client.start()
    client.create("/orders")
    zookeeper.leader.kill()
    assert sorted(client.retry(client.get_children, "/")) == ["orders", "zookeeper"]
    client.stop()
