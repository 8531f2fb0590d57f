"""A member's Prometheus metrics at ``/metrics``: its Paxos group, its store, its disk and its process.

The names follow Prometheus' conventions (base units, ``_total`` for counters).
"""

from collections.abc import Callable, Iterator
from typing import Protocol

from quorate.common import internal_errors
from quorate.common.metrics import CONTENT_TYPE, Family, counter, encode, gauge, process_families, ready_gauge
from quorate.common.net.http.message import Request, Response, method_not_allowed
from quorate.common.process_usage import ProcessUsage
from quorate.servers.consensus.paxos.host import Host
from quorate.servers.kv.server.server import KvServer

PATH = "/metrics"


class Syncs(Protocol):
    """The durations of the journal's syncs. Implemented by ``runtime.disk.file_disk.SyncStatistics``."""

    count: int
    total_ms: float
    max_ms: float


class Metrics:
    """The HTTP handler of ``PATH``."""

    def __init__(self, host: Host, server: KvServer, syncs: Syncs, usage: Callable[[], ProcessUsage]) -> None:
        self._host = host
        self._server = server
        self._syncs = syncs
        self._usage = usage

    def __call__(self, request: Request) -> Response:
        if request.method != "GET":
            return method_not_allowed("GET, HEAD")
        return Response(200, encode([*self.collect(), *process_families(self._usage())]), CONTENT_TYPE)

    def collect(self) -> Iterator[Family]:
        yield from self._paxos()
        yield from self._store()
        yield gauge("quorate_kv_connections", "Clients connected", self._server.connections)
        yield internal_errors.metric()
        syncs = self._syncs
        yield gauge("quorate_journal_segments", "Files of the journal", self._host.journal.segments)
        yield counter("quorate_journal_syncs_total", "Syncs of the journal's disk", syncs.count)
        yield counter(
            "quorate_journal_sync_seconds_total", "Total duration of the journal's syncs", syncs.total_ms / 1000
        )
        yield gauge("quorate_journal_sync_max_seconds", "Duration of the slowest sync", syncs.max_ms / 1000)

    def _paxos(self) -> Iterator[Family]:
        group = self._host.group
        log = group.peer.acceptor.log
        yield ready_gauge(self._host.ready)
        yield gauge("quorate_paxos_leading", "1 if this member leads the group", group.leading)
        yield gauge("quorate_paxos_leader", "Member id of the leader, 0 if unknown", group.leader)
        yield gauge("quorate_paxos_members", "Members of the group", len(log.sids))
        yield gauge("quorate_paxos_last_index", "Last index in the log", log.last)
        yield gauge("quorate_paxos_decided_index", "Last index known to be chosen", log.decided)
        yield gauge("quorate_paxos_applied_index", "Last index applied", group.applied)
        yield gauge("quorate_paxos_first_index", "Last index that is only in a snapshot", log.base)

    def _store(self) -> Iterator[Family]:
        service = self._server.service
        machine = service.machine
        yield gauge("quorate_kv_revision", "Revision of the store", machine.store.revision)
        yield gauge("quorate_kv_compacted_revision", "Oldest readable revision", machine.store.compacted)
        yield gauge("quorate_kv_keys", "Keys", len(machine.store.current))
        yield gauge("quorate_kv_leases", "Leases, including Consul sessions", len(machine.leases))
        yield gauge("quorate_kv_sessions", "Sessions of clients", len(machine.sessions))
        yield gauge("quorate_kv_intents", "Prepared branches of transactions", len(machine.locks.intents))
        yield gauge("quorate_kv_outcomes", "Stored outcomes of transactions", len(machine.outcomes.of))
        yield gauge("quorate_kv_watches", "Watches on this member", len(service.watches))
        yield counter("quorate_kv_commands_total", "Commands this member proposed as leader", service.proposed_commands)
        yield counter("quorate_kv_batches_total", "Batches this member proposed as leader", service.proposed_batches)
