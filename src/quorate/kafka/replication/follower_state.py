"""How far a follower has come, as its leader knows it."""

NEVER = -(1 << 62)
"""A time before all others."""


class Progress:
    """A follower, by its last Fetch in this leader epoch; before that ``end`` is -1, and the high watermark waits for it."""

    __slots__ = ("broker_epoch", "caught_up", "end", "fetched", "fetched_end", "start")

    def __init__(self, caught_up: int) -> None:
        self.end = -1
        self.start = -1
        self.broker_epoch: int | None = None
        """As its last Fetch said; -1 if that said none."""
        self.caught_up = caught_up
        """When it last had everything that the leader had (nanoseconds)."""
        self.fetched = NEVER
        """When it last asked."""
        self.fetched_end = -1
        """The leader's end at that time."""

    def update(self, now: int, end: int, start: int, leader_end: int, broker_epoch: int) -> None:
        """A Fetch from ``end``. Who asks for what comes after the leader's end of the time before was caught up at that time: a follower of a busy
        leader is never at its end when it asks (KIP-16)."""
        if end >= leader_end:
            self.caught_up = now
        elif end >= self.fetched_end and self.fetched > self.caught_up:
            self.caught_up = self.fetched
        self.end = end
        self.start = start
        self.broker_epoch = broker_epoch
        self.fetched = now
        self.fetched_end = leader_end

    def in_time(self, now: int, leader_end: int, lag_time: int) -> bool:
        return self.end == leader_end or now - self.caught_up <= lag_time
