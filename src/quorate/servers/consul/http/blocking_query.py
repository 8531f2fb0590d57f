"""Consul's blocking queries: a read with ``?index=`` waits until its result has a greater index, or times out."""

import logging
from collections.abc import Callable
from typing import TYPE_CHECKING

from quorate.common.environment import Environment, Timer
from quorate.common.net.backlog import Backlog
from quorate.common.net.http.message import Pending, Request, Response, error_response
from quorate.servers.consul.http.parameters import STALE, blocking, staleness
from quorate.servers.consul.protocol.errors import NO_LEADER, HttpError

if TYPE_CHECKING:
    from quorate.servers.kv.server.barrier import ReadBarrier

log = logging.getLogger(__name__)

QueryResult = tuple[int, Callable[[], Response]]
"""The index, and a function that builds the response. A blocking query often needs only the index."""


class BlockingQuery:
    """One request that ``reader`` serves from this member's data.

    A subclass implements ``watch`` and ``unwatch`` for its data.
    """

    def __init__(
        self,
        env: Environment,
        request: Request,
        reader: Callable[[], QueryResult],
        backlog: Backlog | None = None,
        barrier: ReadBarrier | None = None,
    ) -> None:
        """Parse the request's parameters. Raises HttpError.

        With ``backlog``, the response is built when its turn comes in that queue. Pass the store's read ``barrier`` if
        the data comes from the store. Unless the query is ``?stale``, it fails when the store has lost its leader.
        """
        self._index, wait = blocking(request)
        """The index that the result must exceed; 0 once any result will do."""
        self._staleness = staleness(request)
        self._current = barrier is request.barrier
        self.reader = reader
        self.finished = False
        self._env = env
        self._backlog = backlog
        self._barrier = barrier
        self._watching = False
        self._pending = Pending(self._end)
        self._timer: Timer | None = None
        if self._index:
            self._timer = env.call_at(env.now() + wait + env.random.randrange(wait // 16 + 1), self._on_timeout)
            if barrier is not None:
                barrier.cut_off[self._fail] = self._staleness != STALE

    def start(self) -> Pending:
        """Start the query and return its pending response."""
        if self._barrier is None or ((self._current or self._staleness == STALE) and self.has_data()):
            # Any member may serve a stale read, even without a leader.
            self._ready(True)
        else:
            self.sync_read(self._ready, 0 if self._staleness == STALE else self._staleness)
        return self._pending

    # ---- methods for subclasses

    def sync_read(self, callback: Callable[[bool], None], staleness: int = 0) -> None:
        """Call ``callback`` once the data is at most ``staleness`` nanoseconds old.

        The callback receives False if there is no leader.
        """
        assert self._barrier is not None
        self._barrier.wait(callback, staleness)

    def has_data(self) -> bool:
        """Return whether this member has any data yet. Until then, even a stale read waits for a leader."""
        return True

    def watch(self) -> None:
        """Arrange for ``changed`` to be called when the index moves, or if it has moved since the last read."""
        raise NotImplementedError

    def unwatch(self) -> None:
        """Undo ``watch``, if it was called."""
        raise NotImplementedError

    # ---- the query loop

    def read(self) -> None:
        """Read the data, then respond or wait."""
        self.found(*self.reader())

    def found(self, index: int, response: Callable[[], Response]) -> None:
        """Respond if ``index`` is new enough, or else wait for a change."""
        if self.is_satisfied_by(index):
            self.respond(response())
        else:
            self._watching = True
            self.watch()

    def is_satisfied_by(self, index: int) -> bool:
        """Return whether a result with this index ends the wait."""
        return not self._index or index > self._index

    def changed(self) -> None:
        """Schedule another read. Several changes in one batch cause only one read."""
        if self._watching:
            self._watching = False
            self._soon(self._requery)

    def _requery(self) -> None:
        self.unwatch()
        self.read()

    def refresh(self) -> None:
        """Sync with the leader, then read again."""
        if not self.finished:
            self.sync_read(self._ready)

    def _ready(self, fresh: bool) -> None:
        if not fresh and not (self._staleness == STALE and self.has_data()):
            self._fail()
        elif self._backlog is None:
            self.guarded(self.read)
        else:
            self._soon(self.read)

    def _fail(self) -> None:
        if not self.finished:
            self.respond(HttpError(500, NO_LEADER).response())

    def _soon(self, work: Callable[[], None]) -> None:
        """Schedule ``work``. Large responses take turns with those for other clients."""
        run = self._env.call_soon if self._backlog is None else self._backlog.run
        run(lambda: self.guarded(work))

    def guarded(self, work: Callable[[], None]) -> None:
        """Run ``work`` unless the request has finished. A bug fails only this request."""
        try:
            if not self.finished:
                work()
        except Exception:
            log.exception("a request failed")
            self.respond(error_response(500))

    def _on_timeout(self) -> None:
        """End the wait.

        If the query is not watching, a sync with the leader is in progress. The response waits for that sync, because
        the data may be stale until then.
        """
        self._index = 0
        if self._watching and self._staleness != STALE and self._barrier is not None:
            # Sync again, because this member may have lost contact with the leader during the wait.
            self._watching = False
            self.unwatch()
            self.refresh()
        else:
            self.changed()

    def respond(self, response: Response) -> None:
        """Send the response and stop waiting."""
        self._end()
        self._pending.respond(response)

    def _end(self) -> None:
        self.finished = True
        if self._timer is not None:
            self._timer.cancel()
            if self._barrier is not None:
                self._barrier.cut_off.pop(self._fail, None)
        self.unwatch()


class ConstantQuery(BlockingQuery):
    """A query for a result that never changes, at index 1. It blocks, so that a client's watch does not spin."""

    def __init__(self, env: Environment, request: Request, response: Response) -> None:
        super().__init__(env, request, lambda: (1, lambda: response))

    def watch(self) -> None:
        """Do nothing: only the timeout ends the wait."""

    def unwatch(self) -> None:
        """Do nothing."""
