"""Read barriers for agent requests. Any member serves them, so it must see what another member has just written.

A request for one object runs at once, and runs again after a sync with the ensemble if the object is not found. A
request for a list syncs first.
"""

import logging
from collections.abc import Callable
from functools import partial

from quorate.consul.catalog.backend import CatalogBackend
from quorate.consul.errors import NO_LEADER, HttpError, NotFoundError
from quorate.consul.http.blocking_query import HOLD_TIMEOUT, RETRY_DELAY
from quorate.net.http.message import Pending, Request, Response, error_response

log = logging.getLogger(__name__)

Handler = Callable[[Request, str], Response | Pending]


def sync_if_not_found(backend: CatalogBackend, call: Handler) -> Handler:
    """Wrap a handler so that it runs again after a sync if it raises NotFoundError."""

    def start(request: Request, rest: str) -> Response | Pending:
        if backend.registry.loaded:
            try:
                return call(request, rest)
            except NotFoundError:
                pass
        return _ReadBarrier(backend, partial(call, request, rest)).pending

    return start


def sync_first(backend: CatalogBackend, call: Handler) -> Handler:
    """Wrap a handler so that it runs after a sync."""
    return lambda request, rest: _ReadBarrier(backend, partial(call, request, rest)).pending


def after_sync(backend: CatalogBackend, call: Callable[[], Response | Pending]) -> Pending:
    """Run ``call`` after a sync. Unlike ``sync_first``, this never falls back to a catalog that may be stale."""
    return _ReadBarrier(backend, call, strict=True).pending


class _ReadBarrier:
    """Runs a handler after a sync. If that fails, it uses the local catalog if it is loaded, unless ``strict``."""

    def __init__(self, backend: CatalogBackend, call: Callable[[], Response | Pending], strict: bool = False) -> None:
        self._strict = strict
        self.pending = Pending()
        self._backend = backend
        self._call = call
        self._until = 0
        self._sync()

    def _sync(self) -> None:
        self._backend.registry.sync_read(self._on_sync)

    def _on_sync(self, fresh: bool) -> None:
        env = self._backend.env
        self._until = self._until or env.now() + HOLD_TIMEOUT
        if fresh or (self._backend.registry.loaded and not self._strict):
            respond_with(self.pending, self._call)
        elif env.now() < self._until:
            env.call_at(env.now() + RETRY_DELAY, self._sync)
        else:
            self.pending.respond(HttpError(500, NO_LEADER).response())


def respond_with(pending: Pending, call: Callable[[], Response | Pending]) -> None:
    """Complete ``pending`` with the response of a handler, which may raise HttpError."""
    try:
        found = call()
    except HttpError as error:
        found = error.response()
    except Exception:
        # A bug fails only this request.
        log.exception("a request failed")
        found = error_response(500)
    if isinstance(found, Pending):
        pending.cancelled = found.cancel
        found.attach(pending.respond)
    else:
        pending.respond(found)
