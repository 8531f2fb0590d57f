"""A follower's position, as its leader knows it. Mirrors Kafka's ``ReplicaState``."""

NEVER = -(1 << 62)
"""A time that is earlier than any other."""


class FollowerState:
    """A follower as of its last Fetch in this leader epoch.

    Before its first Fetch, ``end`` is -1, so the high watermark waits for it.
    """

    __slots__ = ("broker_epoch", "end", "last_caught_up_time", "last_fetch_leader_end", "last_fetch_time", "start")

    def __init__(self, last_caught_up_time: int) -> None:
        self.end = -1
        self.start = -1
        self.broker_epoch: int | None = None
        """The broker epoch in its last Fetch, or -1 if that had none."""
        self.last_caught_up_time = last_caught_up_time
        """The last time at which it had all of the leader's records, in nanoseconds."""
        self.last_fetch_time = NEVER
        """The time of its last Fetch."""
        self.last_fetch_leader_end = -1
        """The leader's log end offset at that time."""

    def update(self, now: int, end: int, start: int, leader_end: int, broker_epoch: int) -> None:
        """Record a Fetch from the offset ``end``.

        A follower that has reached the leader's log end of its previous fetch was caught up at the time of that fetch.
        This matters because a follower of a busy leader is never at the current log end when it fetches (KIP-16).
        """
        if end >= leader_end:
            self.last_caught_up_time = now
        elif end >= self.last_fetch_leader_end and self.last_fetch_time > self.last_caught_up_time:
            self.last_caught_up_time = self.last_fetch_time
        self.end = end
        self.start = start
        self.broker_epoch = broker_epoch
        self.last_fetch_time = now
        self.last_fetch_leader_end = leader_end

    def is_caught_up(self, now: int, leader_end: int, lag_time: int) -> bool:
        """Return whether the follower is at the leader's log end, or was caught up within ``lag_time`` nanoseconds."""
        return self.end == leader_end or now - self.last_caught_up_time <= lag_time
