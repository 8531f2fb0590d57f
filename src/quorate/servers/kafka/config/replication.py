"""The topic and broker settings that govern the replication of a partition."""


class ReplicationSettings:
    """The replication settings of one topic: its ``min.insync.replicas``, and the two below."""

    def __init__(self, min_insync_replicas: int = 1, lag_time: int = 30_000_000_000, unclean: bool = False) -> None:
        self.unclean = unclean
        """The topic's ``unclean.leader.election.enable``."""
        self.min_insync_replicas = min_insync_replicas
        self.lag_time = lag_time
        """The broker's ``replica.lag.time.max.ms`` in nanoseconds. A follower that lags this long leaves the ISR."""
