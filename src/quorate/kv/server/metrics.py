"""A member's Prometheus metrics at ``/metrics``: its groups, the store of each group, its disk and its process.

The names follow Prometheus' conventions (base units, ``_total`` for counters). The label ``group`` numbers the shards
from 1.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Protocol

from quorate.common import internal_errors
from quorate.common.metrics import CONTENT_TYPE, Family, encode, labelled, process_families
from quorate.common.process_usage import ProcessUsage
from quorate.consensus.paxos.host import Host
from quorate.kv.server.server import KvServer
from quorate.kv.server.service import KvService
from quorate.net.http.message import Request, Response, method_not_allowed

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
        services = self._server.shards.services
        yield from self._groups()
        yield from self._store(services)
        yield labelled("quorate_kv_connections", "Clients connected", "gauge", [({}, self._server.connections)])
        yield internal_errors.metric()
        syncs = self._syncs
        yield labelled("quorate_journal_segments", "Files of the journal", "gauge", [({}, self._host.journal.segments)])
        yield labelled("quorate_journal_syncs", "Syncs of the journal's disk", "counter", [({}, syncs.count)])
        yield labelled(
            "quorate_journal_sync_seconds",
            "Total duration of the journal's syncs",
            "counter",
            [({}, syncs.total_ms / 1000)],
        )
        yield labelled(
            "quorate_journal_sync_max_seconds", "Duration of the slowest sync", "gauge", [({}, syncs.max_ms / 1000)]
        )

    def _groups(self) -> Iterator[Family]:
        groups = self._host.groups

        def family(name: str, text: str, values: Iterable[tuple[int, float]]) -> Family:
            return labelled(
                f"quorate_paxos_{name}", text, "gauge", [({"group": str(of)}, value) for of, value in values]
            )

        yield family(
            "leading", "1 if this member leads the group", ((of, group.leading) for of, group in groups.items())
        )
        yield family(
            "leader", "Member id of the leader, 0 if unknown", ((of, group.leader) for of, group in groups.items())
        )
        logs = {of: group.peer.acceptor.log for of, group in groups.items()}
        yield family("members", "Members of the group", ((of, len(log.sids)) for of, log in logs.items()))
        yield family("last_index", "Last index in the log", ((of, log.last) for of, log in logs.items()))
        yield family("decided_index", "Last index known to be chosen", ((of, log.decided) for of, log in logs.items()))
        yield family("applied_index", "Last index applied", ((of, group.applied) for of, group in groups.items()))
        yield family(
            "first_index", "Last index that is only in a snapshot", ((of, log.base) for of, log in logs.items())
        )

    def _store(self, services: Iterable[KvService]) -> Iterator[Family]:
        machines = {str(service.replica.group): service.machine for service in services}

        def family(name: str, text: str, values: Iterable[tuple[str, float]]) -> Family:
            return labelled(f"quorate_kv_{name}", text, "gauge", [({"group": of}, value) for of, value in values])

        yield family("revision", "Revision of the store", ((of, m.store.revision) for of, m in machines.items()))
        yield family(
            "compacted_revision", "Oldest readable revision", ((of, m.store.compacted) for of, m in machines.items())
        )
        yield family("keys", "Keys", ((of, len(m.store.current)) for of, m in machines.items()))
        yield family("leases", "Leases, including Consul sessions", ((of, len(m.leases)) for of, m in machines.items()))
        yield family("sessions", "Sessions of clients", ((of, len(m.sessions)) for of, m in machines.items()))
        yield family(
            "intents",
            "Prepared intents of cross-shard transactions",
            ((of, len(m.locks.intents)) for of, m in machines.items()),
        )
        yield family(
            "outcomes",
            "Stored outcomes of cross-shard transactions",
            ((of, len(m.outcomes.of)) for of, m in machines.items()),
        )
        watches = [({"group": str(service.replica.group)}, len(service.watches)) for service in services]
        yield labelled("quorate_kv_watches", "Watches on this member", "gauge", watches)
        proposed = [({"group": str(service.replica.group)}, service.proposed_commands) for service in services]
        yield labelled("quorate_kv_commands", "Commands this member proposed as leader", "counter", proposed)
        batches = [({"group": str(service.replica.group)}, service.proposed_batches) for service in services]
        yield labelled("quorate_kv_batches", "Batches this member proposed as leader", "counter", batches)
