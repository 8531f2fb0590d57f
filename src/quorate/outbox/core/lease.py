"""Decides which relay publishes. The lease only makes duplicates rare; no guarantee depends on it.

A relay publishes unless another one holds the lease. A relay with stuck events cannot tell whether the cause is local,
such as its network or its credentials. It therefore lets its lease expire, but keeps publishing until another relay
takes over.
"""

from quorate.outbox.core import timings
from quorate.outbox.core.messages import TakeLease


class Lease:
    """One relay's view of the lease."""

    def __init__(self) -> None:
        self.may_publish = False
        self.renew_at = 0
        self._turn_began = self._progress_at = 0

    def on_progress(self, now: int) -> None:
        self._progress_at = now

    def request(self, stuck_since: int | None, now: int) -> TakeLease:
        """Return the command that takes or renews the lease.

        ``stuck_since`` is the earliest time at which a currently stuck key became slow or began to fail, or None.
        """
        # Start a new turn if another relay may have held the lease in the meantime.
        if not self.may_publish or now - self.renew_at > timings.LEASE:
            self._turn_began = self._progress_at = now
        if stuck_since is None:
            return TakeLease(timings.LEASE)
        turn_ends = min(self._turn_began + timings.TURN, self._progress_at + timings.LEASE)
        remaining = max(turn_ends, stuck_since + timings.LEASE) - now
        return TakeLease(min(max(remaining, 0), timings.LEASE))

    def on_response(self, request: TakeLease, granted: bool, now: int) -> None:
        self.may_publish = granted
        self.renew_at = now + max(request.duration // 2 if granted else 0, timings.LEASE_POLL)
