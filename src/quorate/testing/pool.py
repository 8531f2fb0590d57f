"""The clusters behind the pytest fixtures. Each test gets one that no earlier test can affect."""

import gc
import socket
import sys
import time
from collections import deque
from contextlib import suppress
from typing import Final

from quorate.cluster.services import HOST
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import QuorateError
from quorate.testing.cluster import Cluster
from quorate.testing.connections import peer_ports
from quorate.testing.specs import Spec

_IDLE_MAX: Final = 6
"""The number of unused clusters that keep running. The least recently used one is stopped first."""
_RETIRED_MAX: Final = 4
"""The number of discarded clusters that keep running for their leftover clients."""
_BLOCKED_MAX: Final = 32
"""The number of discarded clusters whose ports stay blocked."""
_CLOSE_PAUSES: Final = (0, 5 * MILLISECOND, 50 * MILLISECOND)
"""A client that was just closed may need a moment to close its connections."""


class PooledCluster:
    """A running cluster, and its state before the first test."""

    def __init__(self, spec: Spec, cluster: Cluster) -> None:
        self.spec = spec
        self.cluster = cluster.start()
        try:
            self._parts = self.cluster._running()
            self.ports = {port for row in self._parts.control.request("members") for port in row["ports"].values()}
            self._initial = self._state()
        except BaseException:
            self.cluster.close()
            raise

    def _state(self) -> object:
        processes = [row["pid"] for row in self._parts.control.request("members")]
        return processes, self._parts.control.request("rules"), [service._remains() for service in self._parts.all()]

    @property
    def connected(self) -> bool:
        """Whether this process has a connection to the cluster."""
        return not self.ports.isdisjoint(peer_ports())

    def _has_clients(self) -> bool:
        return self.connected or any(service._has_clients() for service in self._parts.all())

    def recycle(self) -> bool:
        """Delete all data. Return False if an earlier test may have left anything else behind.

        After a fault, clocks may be ahead, and leftover clients may be waiting to reconnect.
        """
        with suppress(QuorateError, OSError):
            if self.cluster.faults or not all(row["serves"] for row in self._parts.control.request("members")):
                return False
            for pause in _CLOSE_PAUSES:
                time.sleep(pause / SECOND)
                if not self._has_clients():
                    self.cluster.reset()
                    return self._state() == self._initial
                if pause == _CLOSE_PAUSES[1]:
                    gc.collect()  # Some clients disconnect only when they are collected.
        return False


class ClusterPool:
    """Starts clusters on demand, and reuses them for equal specifications."""

    def __init__(self) -> None:
        self._idle: list[PooledCluster] = []
        self._retired: list[PooledCluster] = []
        self._blocked: deque[socket.socket] = deque()
        self._spare: tuple[Spec, Cluster] | None = None
        """A cluster that starts while a test runs. If one test has spoiled its cluster, the next probably does too."""

    def acquire(self, spec: Spec) -> PooledCluster:
        """Return a running cluster that is as good as new. Raises ClusterError if it cannot start."""
        replaces = False
        for pooled in list(self._idle):
            if pooled.spec == spec or (spec.fixed_ports and pooled.spec.fixed_ports):
                reusable = pooled.spec == spec and pooled.recycle()
                self._idle.remove(pooled)
                if reusable:
                    return pooled
                self.discard(pooled)
                replaces = not spec.fixed_ports
        for pooled in list(self._retired):
            if not pooled.connected or (spec.fixed_ports and pooled.spec.fixed_ports):
                self._stop(pooled)
        pooled = self._start(spec)
        if replaces:
            self._close_spare()
            self._spare = spec, Cluster(**spec.argument)
            self._spare[1]._start_ahead()
        return pooled

    def _start(self, spec: Spec) -> PooledCluster:
        if self._spare is not None and self._spare[0] == spec:
            (_, spare), self._spare = self._spare, None
            with suppress(QuorateError):  # it may have been killed while it waited
                return PooledCluster(spec, spare)
        return PooledCluster(spec, Cluster(**spec.argument))

    def _close_spare(self) -> None:
        spare, self._spare = self._spare, None
        if spare is not None:
            spare[1].close()

    def release(self, pooled: PooledCluster) -> None:
        """Keep a cluster for a later test."""
        self._idle.append(pooled)
        if len(self._idle) > _IDLE_MAX:
            self.discard(self._idle.pop(0))

    def discard(self, pooled: PooledCluster) -> None:
        """Never use a cluster again. Unless its ports are fixed, its leftover clients will not reach a later one.

        It keeps running while they are connected. Otherwise a consumer of librdkafka would block the test in which it
        is collected, because it tries to commit its offsets until its session times out.
        """
        self._retired.append(pooled)
        if not pooled.connected:
            self._stop(pooled)
        elif len(self._retired) > _RETIRED_MAX:
            gc.collect()
            self._stop(self._retired[0])

    def _stop(self, pooled: PooledCluster) -> None:
        self._retired.remove(pooled)
        pooled.cluster.close()
        if not pooled.spec.fixed_ports:
            self._block(min(pooled.ports))

    def _block(self, port: int) -> None:
        """Occupy a port without listening. ``quorate up``, in any process, then avoids the port's whole range."""
        blocker = socket.socket()
        self._blocked.append(blocker)
        with suppress(OSError):
            # The option lets this socket bind beside connections in TIME_WAIT, but would also let others bind.
            blocker.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            blocker.bind((HOST, port))
            blocker.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)
        if len(self._blocked) > _BLOCKED_MAX:
            self._blocked.popleft().close()

    def close(self) -> None:
        """Stop all clusters that were released or discarded."""
        self._close_spare()
        clusters, self._idle, self._retired = self._idle + self._retired, [], []
        if any(pooled.connected for pooled in clusters):
            # pytest keeps the frames of the last failure here. Their clients must end before their cluster does.
            for name in ("last_type", "last_value", "last_traceback", "last_exc"):
                vars(sys).pop(name, None)
            gc.collect()
        for pooled in clusters:
            pooled.cluster.close()
        while self._blocked:
            self._blocked.pop().close()
