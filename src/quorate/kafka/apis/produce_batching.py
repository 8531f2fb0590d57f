"""Adaptive group commit for Produce: a busy broker delays small appends briefly, and runs them in one turn.

The appends of one turn share a file write, a replication round and a consumer wake-up for each partition. The policy is
that of Zab (``consensus.batching``, docs/decisions/0032). It counts connections instead of requests, so that a single
producer never waits, however many requests it pipelines. Appends always run in the order of their submission.
"""

from collections.abc import Callable
from typing import Final

from quorate.common.environment import MILLISECOND, Environment, Timer
from quorate.consensus.batching import Batching
from quorate.kafka.network.request import Request, RequestChannel

SMALL: Final = 4096
"""The size in bytes up to which a request may be delayed. The sender of a larger one batches its records itself."""
_STALLED: Final = 100 * MILLISECOND
"""A request that has been in flight for this long waits for a failed replica. It no longer counts as load."""


class AppendBatcher:
    """The delayed appends of a broker."""

    __slots__ = ("_appends", "_armed_at", "_env", "_in_flight", "_policy", "_timer", "_waiting")

    def __init__(self, env: Environment) -> None:
        self._env = env
        self._policy = Batching()
        self._appends: list[tuple[Request, Callable[[], None]]] = []
        self._waiting: dict[RequestChannel, Request] = {}
        """The last request of each connection that has delayed appends."""
        self._in_flight: dict[RequestChannel, Request] = {}
        """The last request of each other connection, until it has its response. The oldest comes first."""
        self._timer: Timer | None = None
        self._armed_at = 0

    def submit(self, request: Request, append: Callable[[], None]) -> None:
        """Call ``append`` now or within a few milliseconds. ``completed`` must follow when the request ends."""
        connection = request.connection
        self._in_flight.pop(connection, None)
        self._waiting[connection] = request
        self._appends.append((request, append))
        self._poll()

    def completed(self, request: Request) -> None:
        """Record that a request no longer waits for its appends."""
        in_flight = self._in_flight
        if in_flight.get(request.connection) is request:
            del in_flight[request.connection]
            if not in_flight:
                # The caller is a replica in the middle of an update, so no append may run here.
                self._env.call_soon(self._poll)

    def flush(self) -> None:
        """Run the delayed appends now. An append that is not submitted must call this first."""
        appends = self._appends
        if not appends:
            return
        in_flight = self._in_flight
        if in_flight:
            stalled = self._env.now() - _STALLED
            while in_flight and (oldest := next(iter(in_flight.values()))).received_at < stalled:
                del in_flight[oldest.connection]
        in_flight.update(self._waiting)
        self._waiting.clear()
        self._appends = []
        for request, append in appends:
            try:
                append()
            except Exception:
                request.fail_internally()

    def _poll(self) -> None:
        policy = self._policy
        if not policy.holds(len(self._waiting), len(self._in_flight), self._env.now()):
            self.flush()
        elif self._timer is None or policy.deadline < self._armed_at:
            if self._timer is not None:
                self._timer.cancel()
            self._armed_at = policy.deadline
            self._timer = self._env.call_at(policy.deadline, self._expire)

    def _expire(self) -> None:
        self._timer = None
        self._poll()
