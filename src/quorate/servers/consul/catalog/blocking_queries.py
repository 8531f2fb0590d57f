"""Blocking queries on the catalog. Clients that wait for the same list share one read and one response body."""

import logging
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final

from quorate.common.net.http.message import Pending, Request, Response, error_response
from quorate.servers.consul.acl.resolver import Authorizer
from quorate.servers.consul.acl.rules import Rules
from quorate.servers.consul.catalog.backend import CatalogBackend
from quorate.servers.consul.catalog.listing import Listing, PartialBody, build
from quorate.servers.consul.catalog.near import Origin
from quorate.servers.consul.catalog.topics import Topic, table
from quorate.servers.consul.http.blocking_query import BlockingQuery, QueryResult
from quorate.servers.consul.http.body_cache import CacheKey
from quorate.servers.consul.http.parameters import has, staleness
from quorate.servers.consul.http.responses import learns_of_hidden, mark_filtered
from quorate.servers.consul.protocol.errors import HttpError
from quorate.servers.registry.state.rows import Table

log = logging.getLogger(__name__)

_BATCH_SIZE: Final = 32
"""The number of clients that get a response before other work runs."""
_READ_OPTIONS: Final = frozenset(("index", "wait", "stale", "consistent", "cached", "dc", "token"))
"""The parameters that do not select the entries of a list."""
_Responses = dict[tuple[object, ...], tuple[int, Response]]
"""An index and its response. The key contains every part of a request that affects the response."""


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


def consistency_header(request: Request) -> tuple[tuple[str, str], ...]:
    """Return the header that names the consistency mode of a list. Raises HttpError."""
    return _EXTRA["stale" if staleness(request) else "consistent" if has(request, "consistent") else "leader"]


class Lists:
    """Serves lists. Clients share a watch while they wait, and those with equal rights share a body.

    If the ACLs hide all rows from a client, the body is not cached, so the request leaves nothing in memory.
    """

    def __init__(self, backend: CatalogBackend) -> None:
        self.backend = backend
        self._waiting: dict[tuple[Topic, ...], tuple[Callable[[], None], dict[_ListQuery, None]]] = {}
        """The callback of each watch, and its clients."""
        self._building: dict[tuple[CacheKey, int], list[_ListQuery]] = {}
        """The clients of each body that is being built, by its key and version."""

    def read(self, request: Request, listing: Listing, origin: Origin | None = None) -> Pending:
        """Serve one client. ``origin`` is the node by which the list is sorted. Raises HttpError."""
        return _ListQuery(self, request, listing, origin).start()

    def join(self, topics: tuple[Topic, ...], query: _ListQuery) -> None:
        """Add a waiting client. The caller has just read the catalog."""
        if topics not in self._waiting:
            changed = partial(self._changed, topics)
            self._waiting[topics] = changed, {}
            self.backend.watches.add(topics, changed)
        self._waiting[topics][1][query] = None

    def leave(self, topics: tuple[Topic, ...], query: _ListQuery) -> None:
        """Remove a client, if it waits."""
        if topics in self._waiting:
            queries = self._waiting[topics][1]
            queries.pop(query, None)
            if not queries:
                self._end_watch(topics)

    def _end_watch(self, topics: tuple[Topic, ...]) -> list[_ListQuery]:
        changed, queries = self._waiting.pop(topics)
        self.backend.watches.remove(topics, changed)
        return list(queries)

    def _changed(self, topics: tuple[Topic, ...]) -> None:
        self.backend.backlog.run_steps(_wake(self._end_watch(topics)))

    def request_body(self, query: _ListQuery, key: CacheKey, version: int, rules: Rules | None) -> None:
        """Deliver the body to ``query``, from a build in progress or from a new one."""
        if (key, version) in self._building:
            self._building[key, version].append(query)
        else:
            steps = self._build(query, key, version, rules)
            # The first step takes the rows, so it must run while ``version`` is current.
            for _ in steps:
                self.backend.backlog.run_steps(steps)
                break

    def _build(self, first: _ListQuery, key: CacheKey, version: int, rules: Rules | None) -> Iterator[None]:
        queries = self._building[key, version] = [first]
        steps = build(first.listing, Authorizer(rules=rules), first.has_filter)
        body = None
        try:
            while not all(query.finished for query in queries):
                next(steps)
                yield
        except StopIteration as end:
            body, readable = end.value
            if readable:
                self.backend.bodies.put(key, version, body)
        except Exception:
            # Catch any exception, so that a bug fails only the requests that wait for this body.
            log.exception("requests failed")
        del self._building[key, version]
        for count, query in enumerate(queries, 1):
            query.guarded(partial(query.deliver, body))
            if count % _BATCH_SIZE == 0:
                yield


def _wake(queries: Sequence[_ListQuery]) -> Iterator[None]:
    """Let the queries read again, in steps. Within a step, equal queries share one lookup of their response."""
    responses: _Responses = {}
    for count, query in enumerate(queries, 1):
        query.guarded(partial(query.wake, responses))
        # End the step early if the query found no cached response, because it may have begun to build a body.
        if count % _BATCH_SIZE == 0 or not (responses and query.finished):
            responses.clear()
            yield


def _effective_rules(rules: Rules | None, services: Sequence[str]) -> Rules | None:
    """Return ``rules``, or None if they hide nothing in the list, so that all such tokens share one body.

    ``services`` are the names in the list, if it is that of one service.
    """
    if rules is None or "node" not in rules.reads_all:
        return rules
    reads_these = services and all(rules.allows("service", service, False) for service in services)
    return None if reads_these or "service" in rules.reads_all else rules


class _ListQuery(CatalogQuery):
    def __init__(self, lists: Lists, request: Request, listing: Listing, origin: Origin | None) -> None:
        super().__init__(lists.backend, request, (), _nothing)
        self.listing = listing
        self.has_filter = bool(request.argument("filter"))
        self._extra = consistency_header(request)
        self._lists = lists
        self._request = request
        self._selection = repr([origin, *[pair for pair in request.query if pair[0] not in _READ_OPTIONS]])
        self._read_at: tuple[int, Rules | None] = 0, None
        """The index and the token's rules when the body was requested."""

    def wake(self, responses: _Responses) -> None:
        """Read again after a change, unless the timeout has already started a read."""
        if not self._watching:
            return
        self._watching = False
        key = self._request.path, self._selection, self._extra, self._request.authorizer
        known = responses.get(key)
        if known is not None and self.is_satisfied_by(known[0]):
            self.respond(known[1])
        elif (response := self._look_up()) is not None:
            responses[key] = self._read_at[0], response
            self.respond(response)

    def read(self) -> None:
        if (response := self._look_up()) is not None:
            self.respond(response)

    def _look_up(self) -> Response | None:
        """Return the response if it is ready. Otherwise wait for a change, or for the body to be built."""
        backend, request = self._backend, self._request
        service = self.listing.service
        index = backend.index_of(service) if service else backend.catalog.index
        if not self.is_satisfied_by(index):
            self._watching = True
            self.watch()
            return None
        self._read_at = index, request.authorizer.rules
        if not request.authorizer.allows_any(self.listing.resource) and not learns_of_hidden(request):
            return self._response(self.listing.empty)
        rules = _effective_rules(request.authorizer.rules, backend.spellings(service))
        scope, version = backend.version_of(self.listing)
        key = request.path, self._selection, "" if rules is None else rules.digest, *scope
        if (body := backend.bodies.find(key, version)) is not None:
            return self._response(body)
        self._lists.request_body(self, key, version, rules)
        return None

    def deliver(self, body: bytes | None) -> None:
        """Respond with the requested body. None means that building it has failed."""
        _, rules = self._read_at
        current = self._request.authorizer.rules
        if body is None:
            self.respond(error_response(500))
        elif current is not None and (rules is None or rules.digest != current.digest):
            # The token may have lost rights while the body was built.
            self.read()
        else:
            self.respond(self._response(body))

    def _response(self, body: bytes) -> Response:
        response = self._backend.response(self._read_at[0], body, self._extra)
        return mark_filtered(self._request, response, isinstance(body, PartialBody))

    def watch(self) -> None:
        self._lists.join(tuple(self.listing.topics), self)

    def unwatch(self) -> None:
        self._lists.leave(tuple(self.listing.topics), self)


def _nothing() -> QueryResult:
    raise NotImplementedError("_ListQuery.read does not use the reader")


_EXTRA = {mode: (("X-Consul-Effective-Consistency", mode),) for mode in ("stale", "consistent", "leader")}
