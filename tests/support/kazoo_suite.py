"""A pytest plugin that runs kazoo's tests from its source distribution against a running ensemble.

A separate pytest process loads it with ``-p tests.support.kazoo_suite``. It replaces the one module of kazoo's harness
that starts Apache ZooKeeper. The variable ``QUORATE_TEST_ENSEMBLE`` has the ensemble's client addresses.
"""

import os
import sys
from types import ModuleType, SimpleNamespace


class ExternalCluster(list[SimpleNamespace]):
    def __init__(self, **_: object) -> None:
        addresses = os.environ["QUORATE_TEST_ENSEMBLE"].split(",")
        super().__init__(SimpleNamespace(address=address, running=True) for address in addresses)

    def terminate(self) -> None: ...

    def get_logs(self) -> list[str]:
        return []


_module = sys.modules["kazoo.testing.common"] = ModuleType("kazoo.testing.common")
vars(_module).update(ZookeeperCluster=ExternalCluster)
