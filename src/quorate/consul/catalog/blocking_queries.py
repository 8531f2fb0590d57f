"""Blocking queries on the catalog. Clients that wait for the same list share one read and one response body."""

import logging
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from quorate.consul.catalog.acl_filter import AclFilter
from quorate.consul.catalog.backend import CatalogBackend
from quorate.consul.catalog.topics import Topic, table
from quorate.consul.errors import HttpError
from quorate.consul.http.blocking_query import BlockingQuery, QueryResult
from quorate.consul.http.parameters import has
from quorate.consul.http.responses import mark_filtered
from quorate.net.http.message import Pending, Request, Response, error_response
from quorate.registry.state.rows import Table

log = logging.getLogger(__name__)

_BATCH_SIZE: Final = 32
"""The number of clients that get a response before other work runs."""
ListReader = Callable[[], tuple[int, Callable[[], bytes]]]
"""Returns the current index, and a function that builds the JSON body."""
Preparation = Callable[[], Iterator[None] | None]
"""Returns the work to run in time slices before the body is built, or None if there is little."""


class CatalogQuery(BlockingQuery):
    """A blocking query that waits for a change of one of the ``topics``."""

    def __init__(
        self, backend: CatalogBackend, request: Request, topics: Sequence[Topic], reader: Callable[[], QueryResult]
    ) -> None:
        super().__init__(backend.env, request, reader, backend.backlog, backend.registry.barrier)
        self._backend = backend
        self._topics = topics

    def has_data(self) -> bool:
        return self._backend.registry.loaded

    def watch(self) -> None:
        self._backend.watches.add(self._topics, self.changed)

    def unwatch(self) -> None:
        self._backend.watches.remove(self._topics, self.changed)


def read_tables(
    backend: CatalogBackend, request: Request, tables: Sequence[Table], respond: Callable[[int], Response]
) -> Pending:
    """Serve a blocking query on these tables.

    ``respond`` builds the response for an index, and may raise HttpError.
    """

    def response(index: int) -> Response:
        try:
            return respond(index)
        except HttpError as error:
            return error.response()

    def reader() -> QueryResult:
        index = max(backend.catalog.table_index(one.name) for one in tables)
        return index, lambda: response(index)

    return CatalogQuery(backend, request, [table(one.name) for one in tables], reader).start()


class SharedQuery:
    """A list for which many clients can wait with one watch.

    Args:
        backend: The catalog to read.
        topics: The changes that wake the clients.
        reader: Reads the list.
        parts: Prepares a large body in time slices.
    """

    def __init__(
        self, backend: CatalogBackend, topics: Sequence[Topic], reader: ListReader, parts: Preparation = lambda: None
    ) -> None:
        self.backend = backend
        self.topics = topics
        self.reader = reader
        self.parts = parts
        self._waiting: dict[_ListQuery, None] = {}

    def read(self, request: Request, acl_filter: AclFilter | None) -> Pending:
        """Serve one client. ``acl_filter`` is None if every client may see the whole list. Raises HttpError."""
        return _ListQuery(self, request, acl_filter).start()

    def join(self, read: "_ListQuery") -> None:
        """Add a waiting client. The caller has just read the catalog."""
        if not self._waiting:
            self.backend.watches.add(self.topics, self._changed)
        self._waiting[read] = None

    def leave(self, read: "_ListQuery") -> None:
        """Remove a waiting client."""
        self._waiting.pop(read, None)
        if not self._waiting:
            self.backend.watches.remove(self.topics, self._changed)

    def _changed(self) -> None:
        waiting, self._waiting = self._waiting, {}
        self.backend.watches.remove(self.topics, self._changed)
        self.backend.backlog.run_parts(self._respond_in_batches(list(waiting)))

    def _respond_in_batches(self, reads: Sequence["_ListQuery"]) -> Iterator[None]:
        for start in range(0, len(reads), _BATCH_SIZE):
            while (parts := self.parts()) is not None:
                yield from parts
            self._respond([read for read in reads[start : start + _BATCH_SIZE] if not read.finished])
            yield

    def _respond(self, reads: Sequence["_ListQuery"]) -> None:
        """Respond to these clients, or let them wait again. A bug fails only their requests."""
        try:
            index, make = self.reader()
            body = None
            for read in reads:
                if read.is_satisfied_by(index):
                    body = make() if body is None else body
                    read.respond(read.response(index, body))
                else:
                    read.watch()
        except Exception:
            log.exception("requests failed")
            for read in reads:
                if not read.finished:
                    read.respond(error_response(500))


def read_list(
    backend: CatalogBackend, request: Request, topics: Sequence[Topic], reader: ListReader, acl_filter: AclFilter | None
) -> Pending:
    """Serve a blocking query that no other client shares. The arguments are those of ``SharedQuery``."""
    return SharedQuery(backend, topics, reader).read(request, acl_filter)


class _ListQuery(CatalogQuery):
    def __init__(self, shared: SharedQuery, request: Request, acl_filter: AclFilter | None) -> None:
        backend = shared.backend
        super().__init__(backend, request, (), _nothing)
        mode = "stale" if self._staleness else "consistent" if has(request, "consistent") else "leader"
        self._extra = _EXTRA[mode]
        self._shared = shared
        self._request = request
        self._acl_filter = acl_filter

    def read(self) -> None:
        shared = self._shared
        index, body = shared.reader()
        parts = shared.parts() if self.is_satisfied_by(index) else None
        if parts is None:
            self.found(index, lambda: self.response(index, body()))
        else:
            self._backend.backlog.run_parts(parts, lambda: self._guarded(self.read))

    def response(self, index: int, body: bytes) -> Response:
        """Return the response with the part of ``body`` that this client may read."""
        request = self._request
        if self._acl_filter is None or not request.authorizer.restricted:
            return self._backend.response(index, body, self._extra)
        shown = self._backend.acl_filter_cache.part(request.authorizer, self._acl_filter, body)
        return mark_filtered(request, self._backend.response(index, shown, self._extra), shown is not body)

    def watch(self) -> None:
        self._shared.join(self)

    def unwatch(self) -> None:
        self._shared.leave(self)


def _nothing() -> QueryResult:
    raise NotImplementedError("_ListQuery.read does not use the reader")


_EXTRA = {mode: (("X-Consul-Effective-Consistency", mode),) for mode in ("stale", "consistent", "leader")}
