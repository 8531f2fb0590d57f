"""Consul's blocking queries: a read that gives an index is answered once the index of its answer is greater, or when its time is up."""

import logging
from collections.abc import Callable

from quorate.common.environment import MILLISECOND, Environment, Timer
from quorate.consul.errors import NO_LEADER, HttpError
from quorate.consul.http.parameters import STALE, blocking, staleness
from quorate.net.backlog import Backlog
from quorate.net.http.message import Pending, Request, Response, error_response

log = logging.getLogger(__name__)

HOLD = 7_000 * MILLISECOND
"""For so long a request waits for a leader, as in Consul (``rpc_hold_timeout``): a change of leaders is a delay for clients, no error."""
PAUSE = 50 * MILLISECOND
"""Between two tries of a request that is held."""
QueryResult = tuple[int, Callable[[], Response]]
"""(index, what makes the response): a blocking query often needs the index alone."""


class BlockingQuery:
    """One request, answered with what ``reader`` finds in this member's data.

    A service derives a class that knows its data: ``sync_read``, ``watch`` and ``unwatch``.
    """

    __slots__ = (
        "_backlog",
        "_env",
        "_held_until",
        "_index",
        "_pending",
        "_staleness",
        "_timer",
        "_watching",
        "over",
        "reader",
    )

    def __init__(
        self, env: Environment, request: Request, reader: Callable[[], QueryResult], backlog: Backlog | None = None
    ) -> None:
        """``backlog``: for an answer that may be large. Raises Refusal."""
        self._index, wait = blocking(request)
        """0 once any answer will do."""
        self._staleness = staleness(request)
        self.reader = reader
        self.over = False
        self._env = env
        self._backlog = backlog
        self._held_until = 0
        """Once there was no leader; a busy member may find that out long after the request came."""
        self._watching = False
        self._pending = Pending(self._end)
        self._timer: Timer | None = None
        if self._index:
            self._timer = env.call_at(env.now() + wait + env.random.randrange(wait // 16 + 1), self._on_timeout)

    def start(self) -> Pending:
        if self._staleness == STALE:
            # any member may answer that, also without a leader
            self._ready(True)
        else:
            self.sync_read(self._ready, self._staleness)
        return self._pending

    # ---- what a service knows

    def sync_read(self, callback: Callable[[bool], None], staleness: int = 0) -> None:
        """Call ``callback`` once the data is at most ``staleness`` nanoseconds old; with False if there is no leader."""
        raise NotImplementedError

    def watch(self) -> None:
        """Have ``changed`` called when the data changes, or has changed since the last look."""
        raise NotImplementedError

    def unwatch(self) -> None:
        """Undo ``watch``, if it was called."""
        raise NotImplementedError

    def hold(self, until: int) -> None:
        """There is no leader: call ``refresh`` once there may be one, or when that time has come."""
        self._env.call_at(self._env.now() + PAUSE, self.refresh)

    # ---- the way to an answer

    def read(self) -> None:
        self.found(*self.reader())

    def found(self, index: int, response: Callable[[], Response]) -> None:
        """Answer, or wait for a change."""
        if self.is_satisfied_by(index):
            self.respond(response())
        else:
            self._watching = True
            self.watch()

    def is_satisfied_by(self, index: int) -> bool:
        """Whether data of that index are what the client waits for."""
        return not self._index or index > self._index

    def changed(self) -> None:
        """Look again soon: once for all changes of a batch."""
        if self._watching:
            self._watching = False
            self._soon(self._requery)

    def _requery(self) -> None:
        self.unwatch()
        self._held_until = 0
        self.read_again()

    def read_again(self) -> None:
        """After a change."""
        self.read()

    def refresh(self) -> None:
        if not self.over:
            self.sync_read(self._ready)

    def _ready(self, fresh: bool) -> None:
        if fresh and self._backlog is None:
            self._guarded(self.read)
            return
        if fresh:
            self._soon(self.read)
            return
        now = self._env.now()
        self._held_until = self._held_until or now + HOLD
        if now < self._held_until:
            self.hold(self._held_until)
        elif not self.over:
            self.respond(HttpError(500, NO_LEADER).response())

    def _soon(self, work: Callable[[], None]) -> None:
        """A large answer is made in turn with those for other clients."""
        run = self._env.call_soon if self._backlog is None else self._backlog.run
        run(lambda: self._guarded(work))

    def _guarded(self, work: Callable[[], None]) -> None:
        """A bug of ours ends this request, and nothing else."""
        try:
            if not self.over:
                work()
        except Exception:
            log.exception("a request failed")
            self.respond(error_response(500))

    def _on_timeout(self) -> None:
        """Without a watch, a read is under way. It answers: what this member has may be too old before."""
        self._index = 0
        self.changed()

    def respond(self, response: Response) -> None:
        self._end()
        self._pending.respond(response)

    def _end(self) -> None:
        self.over = True
        if self._timer is not None:
            self._timer.cancel()
        self.unwatch()
