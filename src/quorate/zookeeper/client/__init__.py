"""A ZooKeeper client, for Apache's servers and Quorate's.

Programs use ``aio.AsyncClient``. It wraps ``connection.Client``, which takes callbacks, runs in any environment, and
connects a session to the servers. ``session`` is the I/O-free core, and ``requests`` builds the requests.
"""

from quorate.zookeeper.client.connection import Client
from quorate.zookeeper.client.requests import Reply, Request, Stat, WatchedEvent
from quorate.zookeeper.client.session import UnsentError
from quorate.zookeeper.protocol.constants import Code, Event, KeeperState

__all__ = ["Client", "Code", "Event", "KeeperState", "Reply", "Request", "Stat", "UnsentError", "WatchedEvent"]
