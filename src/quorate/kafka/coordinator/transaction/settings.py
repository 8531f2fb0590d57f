"""What a broker's configuration says of transactions."""

from collections.abc import Callable
from typing import Any


class TransactionSettings:
    """Times are in milliseconds."""

    __slots__ = (
        "commit_timeout",
        "expiration",
        "expiration_interval",
        "load_buffer",
        "max_timeout",
        "min_isr",
        "partitions",
        "replication_factor",
        "segment_bytes",
        "timeout_interval",
        "verify",
    )

    def __init__(self, get: Callable[[str], Any]) -> None:
        """``get``: ``ServerConfig.get``, the value of a broker's setting by Kafka's name."""
        self.max_timeout: int = get("transaction.max.timeout.ms")
        """The longest that a producer may ask for."""
        self.timeout_interval: int = get("transaction.abort.timed.out.transaction.cleanup.interval.ms")
        """How often the coordinator looks for transactions that take too long."""
        self.expiration: int = get("transactional.id.expiration.ms")
        """A transactional id that is not used for so long is forgotten."""
        self.expiration_interval: int = get("transaction.remove.expired.transaction.cleanup.interval.ms")
        self.verify: bool = get("transaction.partition.verification.enable")
        """Whether a partition's leader asks the coordinator before it lets an older producer open a transaction there."""
        self.load_buffer: int = get("transaction.state.log.load.buffer.size")
        self.commit_timeout: int = get("request.timeout.ms")
        """How long a client waits for the replicas."""
        self.partitions: int = get("transaction.state.log.num.partitions")
        self.replication_factor: int = get("transaction.state.log.replication.factor")
        self.min_isr: int = get("transaction.state.log.min.isr")
        self.segment_bytes: int = get("transaction.state.log.segment.bytes")
