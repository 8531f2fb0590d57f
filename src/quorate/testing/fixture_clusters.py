"""The clusters behind the pytest fixtures. Each test gets one that no earlier test can affect.

A test gets a new cluster, which costs 0.1 to 0.3 s more than emptying an old one would. The exception is a database
server, which starts slowly: it is kept, and the next test gets a new database.

A test may leave clients behind. These clients must not connect to a later test's cluster. Their own cluster must not
stop too early either, because a librdkafka consumer that is garbage collected blocks until it has committed its offsets
or its session has timed out.

A database server is replaced if a test fails, injects a fault, leaves a client connected, or changes roles or settings.

To save time, the next cluster may be started while an earlier test is still running. That cluster can therefore inherit
environment variables that the earlier test has set.
"""

import gc
import socket
import sys
from collections import deque
from contextlib import suppress
from typing import Final, NamedTuple

from quorate.cluster.services import HOST
from quorate.errors import QuorateError
from quorate.testing.cluster import Cluster
from quorate.testing.connections import peer_ports
from quorate.testing.database import DatabaseService
from quorate.testing.specs import DatabaseSpec, Postgres, Spec

_LINGERING_MAX: Final = 4
"""The maximum number of clusters that keep running because a finished test has left clients connected."""
_BLOCKED_MAX: Final = 32
"""The number of stopped clusters whose ports stay blocked."""


class Lease(NamedTuple):
    """A running cluster that a test uses."""

    spec: Spec
    cluster: Cluster
    ports: frozenset[int]
    server_state: str
    """For a database server: a snapshot of its global state, such as roles and settings, before the first test."""

    @property
    def connected(self) -> bool:
        """Whether this process has a connection to the cluster."""
        return not self.ports.isdisjoint(peer_ports())


class FixtureClusters:
    """Starts and stops the clusters of one pytest process."""

    def __init__(self) -> None:
        self._databases: dict[str, Lease] = {}
        self._lingering: list[Lease] = []
        self._blocked: deque[socket.socket] = deque()

    def acquire(self, spec: Spec) -> Lease:
        """Return a running, empty cluster. Raises ClusterError if it cannot start."""
        if kept := self._databases.pop(spec.name, None):
            if kept.spec == spec and _renew(kept):
                return kept
            self._stop(kept)
        for lease in list(self._lingering):
            if not lease.connected or (spec.fixed_ports and lease.spec.fixed_ports):
                self._lingering.remove(lease)
                self._stop(lease)
        cluster = Cluster(**spec.argument).start()
        try:
            ports = frozenset(port for row in cluster._running().control.members() for port in row.ports.values())
            state = _database(spec, cluster)._server_state() if isinstance(spec, DatabaseSpec) else ""
            return Lease(spec, cluster, ports, state)
        except BaseException:
            cluster.close()
            raise

    def release(self, lease: Lease, *, failed: bool = False) -> None:
        """End a test's use of its cluster."""
        if lease.connected:
            self._lingering.append(lease)
            if len(self._lingering) > _LINGERING_MAX:
                gc.collect()  # Finalize unreferenced clients while their cluster is still running.
                self._stop(self._lingering.pop(0))
        elif failed or lease.cluster.faults:
            # Clients may still be trying to reconnect. The traceback of a failed test keeps its clients alive.
            self._stop(lease)
        elif isinstance(lease.spec, DatabaseSpec) and lease.spec.name not in self._databases:
            self._databases[lease.spec.name] = lease
        else:
            lease.cluster.close()

    def _stop(self, lease: Lease) -> None:
        """Stop a cluster that may still have clients, and keep one of its ports bound.

        Later clusters then avoid its whole port range, so the old clients cannot connect to them.
        """
        lease.cluster.close()
        if lease.spec.fixed_ports:
            return
        blocker = socket.socket()
        self._blocked.append(blocker)
        with suppress(OSError):
            # SO_REUSEADDR allows binding despite connections in TIME_WAIT. It is turned off afterwards, because it
            # would also let other sockets bind.
            blocker.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            blocker.bind((HOST, min(lease.ports)))
            blocker.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)
        if len(self._blocked) > _BLOCKED_MAX:
            self._blocked.popleft().close()

    def close(self) -> None:
        """Stop all clusters that were released."""
        if any(lease.connected for lease in self._lingering):
            # pytest stores the last failure's traceback in these attributes. Drop it, so that the clients that it
            # refers to are finalized while their cluster is still running.
            for name in ("last_type", "last_value", "last_traceback", "last_exc"):
                vars(sys).pop(name, None)
            gc.collect()
        while self._lingering:
            self._lingering.pop().cluster.close()
        for lease in self._databases.values():
            lease.cluster.close()
        while self._blocked:
            self._blocked.pop().close()


def _database(spec: Spec, cluster: Cluster) -> DatabaseService:
    return cluster.postgres if isinstance(spec, Postgres) else cluster.mysql


def _renew(lease: Lease) -> bool:
    """Give the server an empty database. Return False if a test has left other state behind, such as a role."""
    server = _database(lease.spec, lease.cluster)
    with suppress(QuorateError, OSError):
        if not server._has_clients():
            server.reset()
            return server._server_state() == lease.server_state
    return False
