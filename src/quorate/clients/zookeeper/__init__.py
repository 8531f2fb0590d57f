"""A ZooKeeper client, for Apache's servers and Quorate's.

Programs use ``aio.AsyncClient``. It wraps ``connection.Client``, which takes callbacks, runs in any environment, and
connects a session to the servers. ``session`` is the I/O-free core, and ``requests`` builds the requests.
"""

from quorate.clients.zookeeper.connection import Client
from quorate.clients.zookeeper.requests import Reply, Request, Stat, WatchedEvent
from quorate.clients.zookeeper.session import UnsentError
from quorate.servers.zookeeper.protocol.constants import Code, Event, KeeperState

__all__ = ["Client", "Code", "Event", "KeeperState", "Reply", "Request", "Stat", "UnsentError", "WatchedEvent"]
