"""Bugs in a ZooKeeper ensemble.

Most are bugs that ZooKeeper or another system really had, or that the protocols' literature warns of. docs/verification.md
has the table of the seeds that notice them, and as what. The numbers ZK-n are issues of Apache ZooKeeper.
"""

from typing import Final

from tests.mutation.bugs import Catalogue
from tests.mutation.bugs.zab import byzantine as lies
from tests.mutation.bugs.zab import core, server, sessions, store

BUGS: Final = Catalogue(*core.BUGS, *store.BUGS, *server.BUGS, *sessions.BUGS, *lies.BUGS)
__getattr__ = BUGS.attribute
