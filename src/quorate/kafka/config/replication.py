"""The topic and broker settings that govern the replication of a partition."""


class ReplicationSettings:
    """What the configs say: ``min.insync.replicas`` of the topic, ``replica.lag.time.max.ms`` of the broker."""

    __slots__ = ("lag_time", "min_insync_replicas", "unclean")

    def __init__(self, min_insync_replicas: int = 1, lag_time: int = 30_000_000_000, unclean: bool = False) -> None:
        self.unclean = unclean
        """The topic's ``unclean.leader.election.enable``."""
        self.min_insync_replicas = min_insync_replicas
        self.lag_time = lag_time
        """Nanoseconds. A follower that was not at the leader's end for so long leaves the in-sync replicas."""
