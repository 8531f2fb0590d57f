"""The broker's settings for transactions."""

from collections.abc import Callable
from typing import Any


class TransactionSettings:
    """The settings of the transaction coordinator. Times are in milliseconds."""

    def __init__(self, get: Callable[[str], Any]) -> None:
        """Read the settings with ``get`` (``ServerConfig.get``), which takes Kafka's name of a setting."""
        self.max_timeout: int = get("transaction.max.timeout.ms")
        """The longest transaction timeout that a producer may request."""
        self.timeout_interval: int = get("transaction.abort.timed.out.transaction.cleanup.interval.ms")
        """The interval between checks for transactions that have timed out."""
        self.expiration: int = get("transactional.id.expiration.ms")
        """The time after which an unused transactional id is deleted."""
        self.expiration_interval: int = get("transaction.remove.expired.transaction.cleanup.interval.ms")
        self.verify: bool = get("transaction.partition.verification.enable")
        """Whether a partition leader checks with the coordinator before an older producer opens a transaction."""
        self.load_buffer: int = get("transaction.state.log.load.buffer.size")
        self.commit_timeout: int = get("request.timeout.ms")
        """The time that a write waits for the replicas before the client gets an error."""
        self.partitions: int = get("transaction.state.log.num.partitions")
        self.replication_factor: int = get("transaction.state.log.replication.factor")
        self.min_isr: int = get("transaction.state.log.min.isr")
        self.segment_bytes: int = get("transaction.state.log.segment.bytes")
        self.safeguards: bool = get("quorate.safeguards")
