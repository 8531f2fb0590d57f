"""Adaptive group commit for Produce: a busy broker delays small appends briefly, and runs them in one turn.

The appends of one turn share a file write, a replication round and a consumer wake-up for each partition. The policy is
that of Zab (``consensus.batching``, docs/decisions/0032). It counts connections instead of requests, so that a single
producer never waits, however many requests it pipelines. The appends of a connection keep their order.

Waiting pays off only while the CPU limits the throughput. If the network does, it halves the throughput of producers
that wait for their responses. So the delay is limited in proportion to the time by which replication rounds exceed the
fastest recent one, much as TCP Vegas detects queueing.
"""

from collections.abc import Callable
from typing import Final

from quorate.common.environment import MILLISECOND, Environment, Timer
from quorate.consensus.batching import Batching
from quorate.kafka.apis.busy_thresholds import BusyThresholds
from quorate.kafka.network.request import Request, RequestChannel

SMALL: Final = 4096
"""The size in bytes up to which a request may be delayed. The sender of a larger one batches its records itself."""
DELAY_MAX: Final = 20 * MILLISECOND
"""The maximum delay. It exceeds the replication round of a saturated broker that also serves consumers."""
_WINDOW: Final = 100 * MILLISECOND
"""The time over which the rate of appends is measured."""
_DELAY_PER_QUEUEING: Final = 2
"""A factor of 4 made the batches only a tenth larger, and raised the latency."""
_FASTEST_LIFETIME: Final = 60_000 * MILLISECOND
_STALLED: Final = 100 * MILLISECOND
"""A request that has been in flight for this long waits for a failed replica. It no longer counts as load."""


class AppendBatcher:
    """The delayed appends of a broker. Times are in nanoseconds."""

    def __init__(self, env: Environment, thresholds: BusyThresholds) -> None:
        self._env = env
        self._busy_rate = thresholds.appends_per_second
        self._policy = Batching(thresholds.producers)
        self._policy.held_max = 0
        self._appends: list[tuple[Request, Callable[[], None]]] = []
        self._waiting: dict[RequestChannel, Request] = {}
        """The last request of each connection that has delayed appends."""
        self._in_flight: dict[RequestChannel, Request] = {}
        """The last request of each other connection, until it has its response. The oldest comes first."""
        self._timer: Timer | None = None
        self._armed_at = 0
        self._busy = False
        self._since = env.now()
        self._count = 0
        """The number of appends that arrived after the time ``_since``."""
        self._timed: Request | None = None
        """The request whose replication round is being measured, from the time ``_timed_from``."""
        self._timed_from = 0
        self._fastest = 0
        """The duration of the fastest round. It is valid until the time ``_fastest_until``."""
        self._fastest_until = 0

    def submit(self, request: Request, append: Callable[[], None]) -> None:
        """Call ``append`` now or within ``DELAY_MAX``. ``completed`` must follow when the request ends."""
        self._count += 1
        elapsed = request.received_at - self._since
        if elapsed >= _WINDOW:
            self._busy = self._count * 1000 * MILLISECOND >= self._busy_rate * elapsed
            self._since, self._count = request.received_at, 0
        if self._busy or self._appends:
            connection = request.connection
            self._in_flight.pop(connection, None)
            self._waiting[connection] = request
            self._appends.append((request, append))
            self._poll()
        else:
            self._time(request, self._env.now())
            append()

    def flush(self, connection: RequestChannel) -> None:
        """Run the connection's delayed appends now. An append that is not submitted must call this first."""
        if connection in self._waiting:
            self._run(self._env.now())

    def completed(self, request: Request) -> None:
        """Record that a request no longer waits for its appends."""
        if request is self._timed:
            self._timed = None
            self._adapt(self._env.now())
        in_flight = self._in_flight
        if in_flight.get(request.connection) is request:
            del in_flight[request.connection]
            if not in_flight:
                # The caller is a replica in the middle of an update, so no append may run here.
                self._env.call_soon(self._poll)

    def _time(self, request: Request, now: int) -> None:
        if self._timed is None or now - self._timed_from > _STALLED:
            self._timed, self._timed_from = request, now

    def _adapt(self, now: int) -> None:
        """Move the limit of the delay towards the one that suits the round that has just ended."""
        took = now - self._timed_from
        if took < self._fastest or now >= self._fastest_until:
            self._fastest, self._fastest_until = took, now + _FASTEST_LIFETIME
        suitable = min(_DELAY_PER_QUEUEING * (took - self._fastest), DELAY_MAX)
        self._policy.held_max += (suitable - self._policy.held_max) // 4

    def _poll(self) -> None:
        policy, now = self._policy, self._env.now()
        if not policy.holds(len(self._waiting), len(self._in_flight), now):
            if self._appends:
                self._run(now)
        elif self._timer is None or policy.deadline < self._armed_at:
            if self._timer is not None:
                self._timer.cancel()
            self._armed_at = policy.deadline
            self._timer = self._env.call_at(policy.deadline, self._expire)

    def _expire(self) -> None:
        self._timer = None
        self._poll()

    def _run(self, now: int) -> None:
        in_flight = self._in_flight
        while in_flight and now - (oldest := next(iter(in_flight.values()))).received_at > _STALLED:
            del in_flight[oldest.connection]
        in_flight.update(self._waiting)
        self._waiting.clear()
        appends, self._appends = self._appends, []
        self._time(appends[-1][0], now)
        for request, append in appends:
            try:
                append()
            except Exception:
                request.fail_internally()
