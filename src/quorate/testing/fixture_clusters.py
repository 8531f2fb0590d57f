"""The clusters behind the pytest fixtures. Each test gets one that no earlier test can affect.

A test gets a new cluster, which costs 0.1 to 0.3 s more than emptying an old one would. The exception is a database
server, which starts slowly: it is kept, and the next test gets a new database.

A test may leave clients behind. They must neither reach a later cluster, nor lose their own too early: when a consumer
of librdkafka is collected, it blocks until it has committed its offsets or its session has timed out.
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
"""The number of clusters that keep running for their leftover clients."""
_BLOCKED_MAX: Final = 32
"""The number of stopped clusters whose ports stay blocked."""


class Lease(NamedTuple):
    """A running cluster that a test uses."""

    spec: Spec
    cluster: Cluster
    ports: frozenset[int]
    server_state: str
    """For a database server: everything outside its databases, before the first test."""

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
                gc.collect()  # Unreachable clients must end before their cluster does.
                self._stop(self._lingering.pop(0))
        elif failed or lease.cluster.faults:
            # Its clients may be waiting to reconnect. pytest keeps those of a failed test, with its frames.
            self._stop(lease)
        elif isinstance(lease.spec, DatabaseSpec) and lease.spec.name not in self._databases:
            self._databases[lease.spec.name] = lease
        else:
            lease.cluster.close()

    def _stop(self, lease: Lease) -> None:
        """Stop a cluster that may have clients, and occupy one of its ports. All later clusters avoid that range."""
        lease.cluster.close()
        if lease.spec.fixed_ports:
            return
        blocker = socket.socket()
        self._blocked.append(blocker)
        with suppress(OSError):
            # The option lets this socket bind beside connections in TIME_WAIT, but would also let others bind.
            blocker.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            blocker.bind((HOST, min(lease.ports)))
            blocker.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)
        if len(self._blocked) > _BLOCKED_MAX:
            self._blocked.popleft().close()

    def close(self) -> None:
        """Stop all clusters that were released."""
        if any(lease.connected for lease in self._lingering):
            # pytest keeps the frames of the last failure here. Their clients must end before their cluster does.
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
    """Give the server an empty database. Return False if a test has left more than data behind, such as a role."""
    server = _database(lease.spec, lease.cluster)
    with suppress(QuorateError, OSError):
        if not server._has_clients():
            server.reset()
            return server._server_state() == lease.server_state
    return False
