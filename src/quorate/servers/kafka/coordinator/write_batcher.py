"""Adaptive group commit for the coordinators' records, transaction markers, and the first batch of a transaction.

These writes are spread over many partitions, so few of them share a batch. But all writes of one turn of the event loop
share a replication round. A busy broker therefore delays them briefly, by the policy of ``consensus.batching``. The
policy counts clients instead of writes, so a single transaction never waits.

An action is delayed together with its checks, as if its request had arrived later.
"""

from collections.abc import Callable, Hashable
from logging import getLogger

from quorate.common.environment import Environment, Timer
from quorate.servers.consensus.batching import Batching

log = getLogger(__name__)


class WriteBatcher:
    """The delayed writes of a broker's coordinators."""

    def __init__(self, env: Environment) -> None:
        self._env = env
        self._policy = Batching()
        self._actions: dict[Callable[[], None], None] = {}
        self._waiting: set[Hashable] = set()
        """The clients that wait for ``_actions``."""
        self._reports = False
        """Whether one of ``_actions`` leads to a call of ``replicated``."""
        self._in_flight = 0
        """The number of clients in the last round, until that round has ended."""
        self._scheduled = False
        self._timer: Timer | None = None
        self._armed_at = 0
        self._stopped = False

    def submit(self, client: Hashable, action: Callable[[], None], *, reports: bool = True) -> None:
        """Call ``action`` in a later turn, within a few milliseconds, and after the actions submitted before it.

        Args:
            client: The producer or consumer that waits for the write.
            action: Appends to a log. It is called once, even if it is submitted for several clients.
            reports: Whether ``replicated`` is called when the append has its result.
        """
        self._waiting.add(client)
        self._actions[action] = None
        self._reports |= reports
        if not self._scheduled:
            self._scheduled = True
            self._env.call_soon(self._poll)

    def replicated(self) -> None:
        """Record that an append has its result, which ends its round."""
        if self._in_flight:
            self._in_flight = 0
            if not self._waiting:
                self._policy.holds(0, 0, self._env.now())
            elif not self._scheduled:
                self._scheduled = True
                self._env.call_soon(self._poll)

    def stop(self) -> None:
        """Drop the delayed actions, and all later ones."""
        self._stopped = True
        self._cancel_timer()

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _poll(self) -> None:
        self._scheduled = False
        if self._stopped or not self._waiting:
            return
        policy = self._policy
        if not policy.holds(len(self._waiting), self._in_flight, self._env.now()):
            self._run()
        elif self._timer is None or policy.deadline < self._armed_at:
            self._cancel_timer()
            self._armed_at = policy.deadline
            self._timer = self._env.call_at(policy.deadline, self._expire)

    def _expire(self) -> None:
        self._timer = None
        self._poll()

    def _run(self) -> None:
        self._cancel_timer()
        actions, self._actions = self._actions, {}
        reports, self._reports = self._reports, False
        self._in_flight = len(self._waiting)
        self._waiting.clear()
        for action in actions:
            try:
                action()
            except Exception:
                log.exception("a coordinator's write failed")
        if not reports:
            self.replicated()
