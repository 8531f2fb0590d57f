"""Simulated ZooKeeper ensembles: production members and clients on virtual machines."""

from quorate.common.mypyc import prefer_sources

# the watchers replace calls of the member
prefer_sources("quorate.zookeeper.server.member")
