"""Calls to the agent, which any member takes: what another member has just written must not be missing here.

A call that names something is carried out at once, and again after a look at the ensemble if there is no such thing. A call that lists things looks first.
"""

import logging
from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.consul.catalog.backend import CatalogBackend
from quorate.consul.errors import NO_LEADER, HttpError
from quorate.consul.http.blocking_query import HOLD, PAUSE
from quorate.net.http.message import Pending, Request, Response, error_response

log = logging.getLogger(__name__)

Handler = Callable[[Request, str], Response | Pending]


class NotFoundError(HttpError):
    """There is no such thing. Answered like a refusal, once that is certain."""


NOTHING_TO_DO: Final = (200, "")
"""For ``NotFoundError``: who removes something that is gone is content."""


def sync_if_not_found(backend: CatalogBackend, call: Handler) -> Handler:
    """For a call that may raise Missing."""

    def start(request: Request, rest: str) -> Response | Pending:
        if backend.registry.loaded:
            try:
                return call(request, rest)
            except NotFoundError:
                pass
        return _ReadBarrier(backend, partial(call, request, rest)).pending

    return start


def sync_first(backend: CatalogBackend, call: Handler) -> Handler:
    return lambda request, rest: _ReadBarrier(backend, partial(call, request, rest)).pending


class _ReadBarrier:
    """Calls after a look at the ensemble; with what is known if that is silent, but not before anything is known."""

    def __init__(self, backend: CatalogBackend, call: Callable[[], Response | Pending]) -> None:
        self.pending = Pending()
        self._backend = backend
        self._call = call
        self._until = 0
        self._sync()

    def _sync(self) -> None:
        self._backend.registry.sync_read(self._on_sync)

    def _on_sync(self, fresh: bool) -> None:
        env = self._backend.env
        self._until = self._until or env.now() + HOLD
        if fresh or self._backend.registry.loaded:
            self._respond()
        elif env.now() < self._until:
            env.call_at(env.now() + PAUSE, self._sync)
        else:
            self.pending.respond(HttpError(500, NO_LEADER).response())

    def _respond(self) -> None:
        try:
            found = self._call()
        except HttpError as error:
            found = error.response()
        except Exception:
            # a bug of ours ends this request, and nothing else
            log.exception("a request failed")
            found = error_response(500)
        if isinstance(found, Pending):
            found.attach(self.pending.respond)
        else:
            self.pending.respond(found)
