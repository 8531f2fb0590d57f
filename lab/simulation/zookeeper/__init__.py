"""The ZooKeeper simulation: an ensemble of production members and their clients on virtual machines."""

from quorate.builds import prefer_sources

# The observers replace methods of the member, which is impossible in a compiled module.
prefer_sources("quorate.servers.zookeeper.server.member")
