"""Calls to the agent, which any member takes: what another member has just written must not be missing here.

A call that names something is carried out at once, and again after a look at the ensemble if there is no such thing. A call that lists things looks first.
"""

import logging
from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.consul.catalog.backend import Backend
from quorate.consul.errors import NO_LEADER, Refusal
from quorate.consul.http.blocking_query import HOLD, PAUSE
from quorate.net.http.message import Pending, Request, Response, error_response

log = logging.getLogger(__name__)

Call = Callable[[Request, str], Response | Pending]


class Missing(Refusal):
    """There is no such thing. Answered like a refusal, once that is certain."""


NOTHING_TO_DO: Final = (200, "")
"""For ``Missing``: who removes something that is gone is content."""


def named(backend: Backend, call: Call) -> Call:
    """For a call that may raise Missing."""

    def ask(request: Request, rest: str) -> Response | Pending:
        if backend.registry.loaded:
            try:
                return call(request, rest)
            except Missing:
                pass
        return _Look(backend, partial(call, request, rest)).pending

    return ask


def listed(backend: Backend, call: Call) -> Call:
    return lambda request, rest: _Look(backend, partial(call, request, rest)).pending


class _Look:
    """Calls after a look at the ensemble; with what is known if that is silent, but not before anything is known."""

    def __init__(self, backend: Backend, call: Callable[[], Response | Pending]) -> None:
        self.pending = Pending()
        self._backend = backend
        self._call = call
        self._until = 0
        self._look()

    def _look(self) -> None:
        self._backend.registry.freshen(self._seen)

    def _seen(self, fresh: bool) -> None:
        env = self._backend.env
        self._until = self._until or env.now() + HOLD
        if fresh or self._backend.registry.loaded:
            self._answer()
        elif env.now() < self._until:
            env.call_at(env.now() + PAUSE, self._look)
        else:
            self.pending.respond(Refusal(500, NO_LEADER).response())

    def _answer(self) -> None:
        try:
            found = self._call()
        except Refusal as refusal:
            found = refusal.response()
        except Exception:
            # a bug of ours ends this request, and nothing else
            log.exception("a request failed")
            found = error_response(500)
        if isinstance(found, Pending):
            found.attach(self.pending.respond)
        else:
            self.pending.respond(found)
