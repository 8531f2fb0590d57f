"""The topic settings that govern a partition's log (Kafka's ``LogConfig``)."""

from collections.abc import Mapping
from typing import Any, Final

from quorate.servers.kafka.protocol.compression import NAMES, NONE

FOREVER: Final = (1 << 63) - 1
_JAVA_ARRAY_MAX: Final = (1 << 31) - 9
_CODECS: Final = {"producer": None, "uncompressed": NONE, **{name: codec for codec, name in enumerate(NAMES)}}


class LogConfig:
    """A topic's log settings. Fields have the names and units of Kafka's settings, with ``_`` in place of ``.``.

    ``retention_ms`` and ``retention_bytes`` are -1 for no limit.
    """

    def __init__(self, values: Mapping[str, Any] | None = None, known: bool = True) -> None:
        """Read parsed ``values``, keyed by Kafka's setting names.

        Missing settings get Kafka's defaults, and unknown settings are ignored.
        """
        self.known = known
        """False until the cluster metadata has arrived. Until then, the topic's real settings may differ from these."""
        get = (values or {}).get
        policy = get("cleanup.policy", "delete")
        policies = policy.split(",") if isinstance(policy, str) else policy
        self.compact: bool = "compact" in policies
        self.delete: bool = "delete" in policies
        compression = get("compression.type", "producer")
        self.codec: int | None = _CODECS[compression]
        """The codec in which batches are stored, or None to keep the producer's."""
        self.compression_level: int | None = get(f"compression.{compression}.level")
        """The level for batches that arrive in another codec, or None for the default."""
        self.delete_retention_ms: int = get("delete.retention.ms", 86_400_000)
        self.file_delete_delay_ms: int = get("file.delete.delay.ms", 60_000)
        self.flush_messages: int = get("flush.messages", FOREVER)
        """With 1, every batch is synced (group commit), and ``durable_offset`` shows the progress.

        With a higher value, a sync starts after that many records, and nothing waits for it.
        """
        self.flush_ms: int = get("flush.ms", FOREVER)
        self.index_interval_bytes: int = get("index.interval.bytes", 4096)
        self.log_append_time: bool = get("message.timestamp.type", "CreateTime") == "LogAppendTime"
        self.max_compaction_lag_ms: int = get("max.compaction.lag.ms", FOREVER)
        self.max_decompressed_message_bytes: int = get("max.decompressed.message.bytes", _JAVA_ARRAY_MAX)
        """The size limit for each record of a compressed batch."""
        self.reads_records = self.compact or self.max_decompressed_message_bytes < _JAVA_ARRAY_MAX
        """Whether these settings cannot be enforced from a batch's header alone."""
        self.max_message_bytes: int = get("max.message.bytes", 1_048_588)
        self.message_timestamp_after_max_ms: int = get("message.timestamp.after.max.ms", 3_600_000)
        self.message_timestamp_before_max_ms: int = get("message.timestamp.before.max.ms", FOREVER)
        self.min_cleanable_dirty_ratio: float = get("min.cleanable.dirty.ratio", 0.5)
        self.min_compaction_lag_ms: int = get("min.compaction.lag.ms", 0)
        self.retention_bytes: int = get("retention.bytes", -1)
        self.retention_ms: int = get("retention.ms", 604_800_000)
        self.segment_bytes: int = get("internal.segment.bytes") or get("segment.bytes", 1 << 30)
        self.segment_index_bytes: int = get("segment.index.bytes", 10 << 20)
        self.segment_jitter_ms: int = get("segment.jitter.ms", 0)
        self.segment_ms: int = get("segment.ms", 604_800_000)
