"""Reads of the catalogue that wait for a change. One look at the catalogue and one answer serve all who wait for the same list."""

import logging
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from quorate.consul.acl.resolver import Rights
from quorate.consul.catalog.acl_filter import See
from quorate.consul.catalog.backend import Backend
from quorate.consul.http.blocking_query import Answer, BlockingRead
from quorate.consul.http.parameters import STALE, has
from quorate.net.http.message import Pending, Request, Response, error_response
from quorate.registry.catalog.catalog import Watch

log = logging.getLogger(__name__)

_AT_ONCE: Final = 32
"""Clients that are answered before others' work has its turn."""
Look = Callable[[], tuple[int, Callable[[], bytes]]]
"""Gives an index, and what makes the JSON of the answer."""
Parts = Callable[[], Iterator[None] | None]
"""Gives work that is to be done in parts before an answer is made, if there is much."""


class CatalogueRead(BlockingRead):
    __slots__ = ("_backend", "_certain", "_watch")

    def __init__(self, backend: Backend, request: Request, look: Callable[[], Answer]) -> None:
        """Raises Refusal."""
        super().__init__(backend.env, request, look, backend.backlog)
        self._backend = backend
        self._certain = has(request, "consistent")
        self._watch: Watch | None = None

    def start(self) -> Pending:
        if self._staleness == STALE and not self._backend.registry.loaded:
            # there is nothing yet that could be old
            self._staleness = 0
        return super().start()

    def freshen(self, told: Callable[[bool], None], staleness: int = 0) -> None:
        self._backend.registry.freshen(told, staleness, self._certain)

    def hold(self, until: int) -> None:
        """Thousands may wait, and are not to ask in vain again and again: the ensemble needs the time to come back."""
        registry, env = self._backend.registry, self._backend.env
        if registry.loaded and not registry.silent_ms:
            super().hold(until)
            return

        def again() -> None:
            timer.cancel()
            self.refresh()

        def late() -> None:
            registry.drop(again)
            self.refresh()

        timer = env.call_at(until, late)
        registry.hold(again)

    def watch(self) -> None:
        """Called just after a look: what is there now was seen."""
        catalogue = self._backend.catalogue
        self._watch = catalogue.watch(None, catalogue.index, self.changed)

    def unwatch(self) -> None:
        if self._watch is not None:
            self._watch.cancel()
            self._watch = None


class Listing:
    """``service``: whose changes matter, None for the whole catalogue."""

    __slots__ = ("_waiting", "_watch", "backend", "look", "parts", "service")

    def __init__(self, backend: Backend, service: str | None, look: Look, parts: Parts = lambda: None) -> None:
        self.backend = backend
        self.service = service
        self.look = look
        self.parts = parts
        self._waiting: dict[_ListRead, None] = {}
        self._watch: Watch | None = None

    def read(self, request: Request, see: See | None) -> Pending:
        """Answer with the JSON that ``look`` makes, and its index. ``see`` chooses what the client may see of it, None if that is everything. Raises Refusal."""
        return _ListRead(self, request, see).start()

    def join(self, read: "_ListRead") -> None:
        """Called just after a look, as ``CatalogueRead.watch``."""
        self._waiting[read] = None
        if self._watch is None:
            catalogue = self.backend.catalogue
            index = catalogue.index if self.service is None else catalogue.index_of(self.service)
            self._watch = catalogue.watch(self.service, index, self._changed)

    def leave(self, read: "_ListRead") -> None:
        self._waiting.pop(read, None)
        if self._watch is not None and not self._waiting:
            self._watch.cancel()
            self._watch = None

    def _changed(self) -> None:
        waiting, self._waiting, self._watch = self._waiting, {}, None
        self.backend.backlog.run_parts(self._answers(list(waiting)))

    def _answers(self, reads: Sequence["_ListRead"]) -> Iterator[None]:
        for start in range(0, len(reads), _AT_ONCE):
            while (parts := self.parts()) is not None:
                yield from parts
            self._answer([read for read in reads[start : start + _AT_ONCE] if not read.over])
            yield

    def _answer(self, reads: Sequence["_ListRead"]) -> None:
        """A bug of ours ends these requests, and nothing else."""
        try:
            index, make = self.look()
            body = None
            for read in reads:
                if read.answered_by(index):
                    body = make() if body is None else body
                    read.respond(read.response(index, body))
                else:
                    self.join(read)
        except Exception:
            log.exception("requests failed")
            for read in reads:
                if not read.over:
                    read.respond(error_response(500))


def read_list(backend: Backend, request: Request, service: str | None, look: Look, see: See | None) -> Pending:
    """Serve a blocking query that no other client shares. The arguments are those of ``Listing``."""
    return Listing(backend, service, look).read(request, see)


class _ListRead(CatalogueRead):
    __slots__ = ("_extra", "_listing", "_rights", "_see")

    def __init__(self, listing: Listing, request: Request, see: See | None) -> None:
        """Raises Refusal."""
        backend = listing.backend
        super().__init__(backend, request, _nothing)
        mode = "stale" if self._staleness else "consistent" if self._certain else "leader"
        self._extra = _EXTRA[mode, has(request, "cached")]
        self._listing = listing
        self._rights: Rights = request.rights
        self._see = see

    def read(self) -> None:
        listing = self._listing
        index, body = listing.look()
        parts = listing.parts() if self.answered_by(index) else None
        if parts is None:
            self.found(index, lambda: self.response(index, body()))
        else:
            self._backend.backlog.run_parts(parts, lambda: self._guarded(self.read))

    def response(self, index: int, body: bytes) -> Response:
        if self._see is not None and self._rights.limited:
            body = self._backend.visible.part(self._rights, self._see, body)
        return self._backend.response(index, body, self._extra)

    def watch(self) -> None:
        self._listing.join(self)

    def unwatch(self) -> None:
        self._listing.leave(self)


def _nothing() -> Answer:
    raise NotImplementedError("``read`` looks itself")


_MODE, _CACHED = "X-Consul-Effective-Consistency", ("X-Cache", "MISS")
_EXTRA = {
    (mode, cached): ((_MODE, mode), _CACHED) if cached else ((_MODE, mode),)
    for mode in ("stale", "consistent", "leader")
    for cached in (False, True)
}
