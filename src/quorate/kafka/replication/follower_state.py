"""How far a follower has come, as its leader knows it."""

NEVER = -(1 << 62)
"""A time before all others."""


class FollowerState:
    """A follower, by its last Fetch in this leader epoch; before that ``end`` is -1, and the high watermark waits for it."""

    __slots__ = ("broker_epoch", "end", "last_caught_up_time", "last_fetch_leader_end", "last_fetch_time", "start")

    def __init__(self, last_caught_up_time: int) -> None:
        self.end = -1
        self.start = -1
        self.broker_epoch: int | None = None
        """As its last Fetch said; -1 if that said none."""
        self.last_caught_up_time = last_caught_up_time
        """When it last had everything that the leader had (nanoseconds)."""
        self.last_fetch_time = NEVER
        """When it last asked."""
        self.last_fetch_leader_end = -1
        """The leader's end at that time."""

    def update(self, now: int, end: int, start: int, leader_end: int, broker_epoch: int) -> None:
        """A Fetch from ``end``. Who asks for what comes after the leader's end of the time before was caught up at that time: a follower of a busy
        leader is never at its end when it asks (KIP-16)."""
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
        return self.end == leader_end or now - self.last_caught_up_time <= lag_time
