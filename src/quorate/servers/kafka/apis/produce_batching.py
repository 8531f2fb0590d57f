"""Adaptive group commit for Produce: a busy broker delays small appends briefly, and runs them in one turn.

The appends of one turn share a file write, a replication round and a consumer wake-up for each partition. The policy is
that of Zab (``consensus.batching``). It counts connections instead of requests, so that a single
producer never waits, however many requests it pipelines. The appends of a connection keep their order.

Waiting pays off only while the CPU limits the throughput. If the network is the limit, waiting halves the throughput of
producers that wait for their responses. So the broker measures how much longer a replication round takes than the
fastest recent round, much as TCP Vegas detects queueing. The maximum delay is proportional to that difference.

A *route* is a set of partitions with the same in-sync replicas and flush policy. Rounds are compared only within a
route, because a distant or slow follower says nothing about the partitions that it does not replicate.
"""

from collections.abc import Callable, Hashable
from typing import Final

from quorate.common.environment import Environment, Timer
from quorate.common.time_units import MILLISECOND, MINUTE
from quorate.servers.consensus.batching import Batching
from quorate.servers.kafka.apis.busy_thresholds import BusyThresholds
from quorate.servers.kafka.network.request import Request, RequestChannel

SMALL: Final = 4096
"""The size in bytes up to which a request may be delayed. The sender of a larger one batches its records itself."""
DELAY_MAX: Final = 20 * MILLISECOND
"""The maximum delay. It exceeds the replication round of a saturated broker that also serves consumers."""
_WINDOW: Final = 100 * MILLISECOND
"""The time over which the rate of appends is measured."""
_DELAY_PER_QUEUEING: Final = 2
"""The maximum delay, as a multiple of the measured queueing time.

A factor of 4 made the batches only a tenth larger, and raised the latency.
"""
_FASTEST_LIFETIME: Final = 1 * MINUTE
_STALLED: Final = 100 * MILLISECOND
"""After this time in flight, a request is assumed to be waiting for a failed replica, and stops counting as load."""
_OVERTAKEN: Final = 4
"""A request also stops counting as load once its time in flight exceeds the latest round's duration by this factor."""


class _Route:
    """The replication rounds of the partitions that have the same in-sync replicas and flush policy."""

    __slots__ = ("_fastest", "_fastest_until", "delay_max", "timed", "timed_from")

    def __init__(self, now: int) -> None:
        self.delay_max = 0
        self.timed: Hashable | None = None
        """The append whose round is being measured, from the time ``timed_from``."""
        self.timed_from = now
        self._fastest = 0
        """The duration of the fastest round. It is valid until the time ``_fastest_until``."""
        self._fastest_until = 0

    def adapt(self, now: int) -> None:
        """Move ``delay_max`` towards the value that suits the measured round, which has just ended."""
        took = now - self.timed_from
        if took < self._fastest or now >= self._fastest_until:
            self._fastest, self._fastest_until = took, now + _FASTEST_LIFETIME
        suitable = min(_DELAY_PER_QUEUEING * (took - self._fastest), DELAY_MAX)
        self.delay_max += (suitable - self.delay_max) // 4


class AppendBatcher:
    """The delayed appends of a broker. Times are in nanoseconds."""

    def __init__(self, env: Environment, thresholds: BusyThresholds) -> None:
        self._env = env
        self._busy_rate = thresholds.appends_per_second
        self._policy = Batching(thresholds.producers)
        self._appends: list[tuple[Request, Callable[[], None]]] = []
        self._waiting: dict[RequestChannel, Request] = {}
        """The last request of each connection that has delayed appends."""
        self._in_flight: dict[RequestChannel, Request] = {}
        """The last request of each connection that is not in ``_waiting``, until it is answered. Oldest first."""
        self._in_flight_max = _STALLED
        """The age at which a request is removed from ``_in_flight``."""
        self._timer: Timer | None = None
        self._armed_at = 0
        self._busy = False
        self._since = env.now()
        self._count = 0
        """The number of appends that arrived after the time ``_since``."""
        self._routes: dict[Hashable, _Route] = {}
        self._last: dict[_Route, Hashable] = {}
        """The last delayed append of each route."""
        self.timed: dict[Hashable, _Route] = {}
        """The appends whose rounds are being measured. Each must be reported to ``replicated``."""

    def submit(self, request: Request, key: Hashable, route_key: Hashable, append: Callable[[], None]) -> None:
        """Call ``append`` now or within ``DELAY_MAX``. The caller must call ``completed`` when the request ends.

        ``key`` identifies the append in ``timed``. Appends with equal ``route_key`` take equally long without load.
        """
        route = self._routes.get(route_key) or self._add_route(route_key)
        self._count += 1
        elapsed = request.received_at - self._since
        if elapsed >= _WINDOW:
            self._busy = self._count * 1000 * MILLISECOND >= self._busy_rate * elapsed
            self._since, self._count = request.received_at, 0
        if self._busy or self._appends:
            if not self._appends or route.delay_max < self._policy.held_max:
                self._policy.held_max = route.delay_max
            self._last[route] = key
            connection = request.connection
            self._in_flight.pop(connection, None)
            self._waiting[connection] = request
            self._appends.append((request, append))
            self._poll()
        else:
            self._time(route, key, self._env.now())
            append()

    def flush(self, connection: RequestChannel) -> None:
        """Run the connection's delayed appends now. Call this before any append that bypasses ``submit``."""
        if connection in self._waiting:
            self._run(self._env.now())

    def replicated(self, key: Hashable, whole_round: bool) -> None:
        """End the measurement of an append in ``timed``.

        The time counts only if ``whole_round`` is true, because a failed or duplicate append may end before its round
        does.
        """
        route = self.timed.pop(key)
        route.timed = None
        if whole_round:
            now = self._env.now()
            self._in_flight_max = min(_OVERTAKEN * (now - route.timed_from), _STALLED)
            route.adapt(now)

    def completed(self, request: Request) -> None:
        """Record that a request no longer waits for its appends."""
        in_flight = self._in_flight
        if in_flight.get(request.connection) is request:
            del in_flight[request.connection]
            if not in_flight:
                # The caller is a replica in the middle of an update, so no append may run here.
                self._env.call_soon(self._poll)

    def _add_route(self, key: Hashable) -> _Route:
        now = self._env.now()
        self._routes = {
            each: route for each, route in self._routes.items() if now - route.timed_from < _FASTEST_LIFETIME
        }
        route = self._routes[key] = _Route(now)
        return route

    def _time(self, route: _Route, key: Hashable, now: int) -> None:
        if route.timed is None or now - route.timed_from > _STALLED:
            self.timed.pop(route.timed, None)
            self.timed[key] = route
            route.timed, route.timed_from = key, now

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
        while in_flight and now - (oldest := next(iter(in_flight.values()))).received_at > self._in_flight_max:
            del in_flight[oldest.connection]
        in_flight.update(self._waiting)
        self._waiting.clear()
        appends, self._appends = self._appends, []
        for route, key in self._last.items():
            self._time(route, key, now)
        self._last.clear()
        for request, append in appends:
            try:
                append()
            except Exception:
                request.fail_internally()
