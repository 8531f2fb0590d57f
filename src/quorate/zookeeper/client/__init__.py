"""A ZooKeeper client, for Apache's servers and Quorate's.

``requests`` builds requests, ``session`` is the I/O-free core, and ``connection`` connects it to the servers.
Its ``Client`` takes callbacks and runs in any environment. Programs use ``aio.AsyncClient``, which wraps it.
"""

from quorate.zookeeper.client.connection import Client
from quorate.zookeeper.client.requests import Reply, Request, Stat, WatchedEvent
from quorate.zookeeper.client.session import UnsentError
from quorate.zookeeper.protocol.constants import Code, Event, KeeperState

__all__ = ["Client", "Code", "Event", "KeeperState", "Reply", "Request", "Stat", "UnsentError", "WatchedEvent"]
