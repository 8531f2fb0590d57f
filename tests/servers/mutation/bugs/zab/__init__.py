"""Planted bugs in a ZooKeeper ensemble.

Most resemble real bugs of ZooKeeper or another system, or bugs that the literature warns of.
docs/internals/verification.md lists the undetected ones. ZK-n is the Apache issue ZOOKEEPER-n.
"""

from typing import Final

from tests.servers.mutation.bugs import Catalog
from tests.servers.mutation.bugs.zab import byzantine as lies
from tests.servers.mutation.bugs.zab import core, local_sessions, reconfig, server, sessions, store

BUGS: Final = Catalog(
    *core.BUGS, *store.BUGS, *server.BUGS, *sessions.BUGS, *local_sessions.BUGS, *reconfig.BUGS, *lies.BUGS
)
__getattr__ = BUGS.attribute
