"""The Prometheus metrics at ``/metrics``: masters, events, clients, state writes and the process."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Protocol

from quorate.common import internal_errors
from quorate.common.metrics import CONTENT_TYPE, Family, encode, labelled, process_families
from quorate.common.net.http.message import Request, Response, method_not_allowed, not_found
from quorate.common.process_usage import ProcessUsage
from quorate.servers.sentinel.monitor.health import usable_sentinels
from quorate.servers.sentinel.monitor.instances import O_DOWN, S_DOWN, Master
from quorate.servers.sentinel.server.connection import SentinelServer

PATH = "/metrics"

_Sample = tuple[dict[str, str], float]


class WriteStats(Protocol):
    """The number, failures and total duration of state writes."""

    writes: int
    failures: int
    seconds: float


class Metrics:
    """The HTTP handler for ``PATH``."""

    def __init__(
        self, server: SentinelServer, writes: WriteStats, events: Mapping[str, int], usage: Callable[[], ProcessUsage]
    ) -> None:
        """Create the handler. ``events`` holds the number of times that each event was published."""
        self._server = server
        self._writes = writes
        self._events = events
        self._usage = usage

    def __call__(self, request: Request) -> Response:
        if request.path != PATH:
            return not_found()
        if request.method != "GET":
            return method_not_allowed("GET, HEAD")
        return Response(200, encode([*self.collect(), *process_families(self._usage())]), CONTENT_TYPE)

    def collect(self) -> Iterator[Family]:
        masters = self._server.monitor.masters.values()

        def each(name: str, text: str, values: Iterable[float]) -> Family:
            labels = [{"master": master.name} for master in masters]
            return _family(f"master_{name}", text, "gauge", zip(labels, values, strict=True))

        addresses = [
            ({"master": master.name, "address": f"{master.current.host}:{master.current.port}"}, 1.0)
            for master in masters
        ]
        yield _family("master_address", "The current address of the master", "gauge", addresses)
        yield each(
            "s_down", "1 if the master is subjectively down", (bool(master.flags & S_DOWN) for master in masters)
        )
        yield each("o_down", "1 if the master is objectively down", (bool(master.flags & O_DOWN) for master in masters))
        yield each("replicas", "Replicas known", (len(master.replicas) for master in masters))
        yield each("replicas_usable", "Replicas that are not down", map(_usable_replicas, masters))
        yield each("sentinels", "Sentinels known, this one included", (len(master.sentinels) + 1 for master in masters))
        yield each("sentinels_usable", "Sentinels that are not down, this one included", map(usable_sentinels, masters))
        health = list(map(self._server.monitor.health, masters))
        yield each("failover_possible", "1 if a failover is possible now", (not one.blocker for one in health))
        causes = [({"master": one.name, "cause": one.blocker.cause}, 1.0) for one in health if one.blocker]
        yield _family("master_failover_blocker", "The reason why no failover is possible", "gauge", causes)
        yield each("servers_down", "Servers that are down or disconnected", (len(one.down) for one in health))
        yield each("servers_detached", "Running servers that do not replicate", (len(one.detached) for one in health))
        members = [({"master": one.name, "address": at}, 1.0) for one in health for at in dict.fromkeys(one.in_sync)]
        yield _family("master_in_sync", "The members of a strict master's in-sync set", "gauge", members)
        leaders = [
            ({"master": master.name}, float(bool(agreement.leader)))
            for master, agreement in self._server.monitor.agreements.by_master.items()
        ]
        if leaders:
            yield _family("master_has_leader", "1 if the voters of a strict master have a leader", "gauge", leaders)
        yield each("config_epoch", "Epoch of the election that chose this master", (m.config_epoch for m in masters))
        yield _one("current_epoch", "The highest epoch seen", "gauge", self._server.config.current_epoch)
        yield _one("tilt", "1 in TILT mode, after a pause or clock jump", "gauge", self._server.monitor.tilt.active)
        events = [({"event": name}, float(count)) for name, count in self._events.items()]
        yield _family("events", "Events published", "counter", events)
        yield internal_errors.metric()
        stats = self._server.stats
        yield _one("clients", "Clients connected", "gauge", len(self._server.connected))
        yield _one("connections", "Connections accepted", "counter", stats.connections)
        yield _one("commands", "Commands processed", "counter", stats.commands)
        yield _one("state_writes", "Writes of the configuration file", "counter", self._writes.writes)
        yield _one("state_write_failures", "Failed writes of the file", "counter", self._writes.failures)
        yield _one("state_write_seconds", "Time spent writing the file", "counter", self._writes.seconds)


def _usable_replicas(master: Master) -> int:
    return sum(not replica.flags & S_DOWN for replica in master.replicas.values())


def _one(name: str, text: str, kind: str, value: float) -> Family:
    return _family(name, text, kind, [({}, float(value))])


def _family(name: str, text: str, kind: str, samples: Iterable[_Sample]) -> Family:
    return labelled(f"quorate_sentinel_{name}", text, kind, samples)
