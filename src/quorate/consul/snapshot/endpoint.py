"""The handler of ``/v1/snapshot``."""

from collections.abc import Mapping
from functools import partial
from typing import Final

from quorate.consul.catalog.backend import CatalogBackend
from quorate.consul.catalog.read_barrier import Handler, respond_with
from quorate.consul.errors import HttpError
from quorate.consul.http.blocking_query import HOLD_TIMEOUT, RETRY_DELAY, QueryResult
from quorate.consul.http.limits import SNAPSHOT_MAX, SNAPSHOT_PATH
from quorate.consul.http.parameters import has
from quorate.consul.http.responses import headers, respond_later
from quorate.consul.http.router import Endpoint
from quorate.consul.kv.backend import KeyQuery, KvBackend
from quorate.consul.kv.json import sessions_of
from quorate.consul.snapshot import archive
from quorate.consul.snapshot.replacement import sync
from quorate.consul.snapshot.restorer import IN_PROGRESS, Restorer
from quorate.consul.snapshot.steps import Steps, run
from quorate.kv.protocol.commands import RESERVED
from quorate.net.http.message import Pending, Request, Response
from quorate.registry.registry import Done

_HELD_PATHS: Final = (
    "/v1/kv/", "/v1/txn", "/v1/session/create", "/v1/session/destroy/", "/v1/catalog/", "/v1/acl/", "/v1/query",
    "/v1/agent/service/", "/v1/agent/check/register", "/v1/agent/check/deregister/", "/v1/agent/maintenance",
)  # fmt: skip
"""The path prefixes of the writes that a restore would overwrite. Renewals and heartbeats go on."""


class SnapshotEndpoint:
    """Saves and restores snapshots on a member that has both the store and the registry."""

    def __init__(self, store: KvBackend, catalog: CatalogBackend) -> None:
        self._store = store
        self._catalog = catalog
        self._restorer = Restorer(store, catalog)
        self.endpoints = {SNAPSHOT_PATH: Endpoint("GET,PUT", self._handle, SNAPSHOT_MAX, management=True)}

    def holding_writes(self, endpoints: Mapping[str, Endpoint]) -> dict[str, Endpoint]:
        """Return the endpoints, changed so that a write waits for a restore to finish, or fails after 7 seconds."""
        return {
            path: one._replace(handler=partial(self._hold, one.handler)) if path.startswith(_HELD_PATHS) else one
            for path, one in endpoints.items()
        }

    def _hold(self, handler: Handler, request: Request, rest: str) -> Response | Pending:
        if request.method == "GET" or not self._restorer.replacing:
            return handler(request, rest)
        env, pending = self._store.env, Pending()
        until = env.now() + HOLD_TIMEOUT

        def retry() -> None:
            if not self._restorer.replacing:
                respond_with(pending, partial(handler, request, rest))
            elif env.now() < until:
                pending.cancelled = env.call_at(env.now() + RETRY_DELAY, retry).cancel
            else:
                pending.respond(HttpError(500, IN_PROGRESS).response())

        retry()
        return pending

    def close(self) -> None:
        """Stop the background work."""
        self._restorer.close()

    def _handle(self, request: Request, rest: str) -> Pending:
        if request.method == "PUT":
            return respond_later(partial(self._restorer.restore, request.body), lambda _: Response(200))
        return respond_later(partial(run, self._catalog.backlog, self._save(request)), lambda response: response)

    def _save(self, request: Request) -> Steps[Response]:
        """Read the store and the catalog at one moment. With ``?stale``, that works without a leader."""
        captured: list[archive.Snapshot | None] = []

        def reader() -> QueryResult:
            captured[:] = [self._capture()]
            return 1, lambda: Response(200)

        def read(done: Done) -> None:
            # The query first applies the cross-shard transactions that are decided, so that none is saved in part.
            pending = KeyQuery(self._store, request, b"", b"", reader).start()
            pending.attach(lambda response: done("" if response.status == 200 else response.body.decode()))

        if not has(request, "stale") or not self._catalog.registry.loaded:
            yield sync(self._store, self._catalog)
        yield [read]
        (snapshot,) = captured
        if snapshot is None:
            raise HttpError(500, IN_PROGRESS)
        file = yield from archive.write(snapshot, self._store.env.wall_ms())
        return Response(200, file, "application/x-gzip", headers(snapshot.revision))

    def _capture(self) -> archive.Snapshot | None:
        """Return the current state, whose records are immutable, or None if a restore is changing it."""
        if self._restorer.replacing:
            return None
        catalog, machines = self._catalog.catalog, [one.machine for one in self._store.server.shards.services]
        stores = [machine.store for machine in machines]
        items = (item for store in stores for item in store.range(b"", b"", store.revision, 0)[0])
        return archive.Snapshot(
            max(store.revision for store in stores),
            catalog.index,
            # A key that was put with a lease belongs to a running client of the store's own protocol.
            [item for item in items if not item.lease and not item.key.startswith(RESERVED)],
            sessions_of(machines[0].leases.values()),
            [node for node in catalog.nodes().values() if node.version >= 0 and archive.is_saved(node)],
            [instance for instance in catalog.all().values() if archive.is_saved(instance)],
        )
