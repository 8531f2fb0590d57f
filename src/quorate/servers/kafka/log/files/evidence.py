"""The facts with which readers and recovery distinguish a log's normal gaps and leader epochs from damage.

A *gap* is a range of offsets without a batch. Compaction leaves gaps, but so does a lost or corrupt file. A batch's CRC
covers neither its offset nor its leader epoch, so the log records which gaps and epochs it expects.
"""

from quorate.servers.kafka.log.leader_epoch_cache import LeaderEpochCache
from quorate.servers.kafka.log.manifest import Manifest, pack_evidence


class LogEvidence:
    """The gaps, leader epochs and rewritten segments that are expected in a log.

    ``pack`` encodes ``written_epoch``, ``written_epoch_start`` and ``gaps_end``. The manifest stores the other fields.

    Invariants:
        - ``written_epoch`` and ``gaps_end`` are written before the batch that they explain.
        - ``rewriting`` is durable before a segment is replaced by its copy.
        - A truncation lowers ``written_from``, ``epochs_from`` and ``cleaned_offset`` durably, before it removes data.

    Args:
        manifest: The source of the manifest's fields.
        written_epoch: The value from the file ``WRITTEN_EPOCH``. This argument and the next two default to the values
            of a new log.
        epoch_start: The first offset of that epoch.
        gaps_end: The offset from which there are no gaps between batches.
    """

    __slots__ = (
        "cleaned_offset",
        "epochs_from",
        "gaps_end",
        "rewriting",
        "written_epoch",
        "written_epoch_start",
        "written_from",
    )

    def __init__(self, manifest: Manifest, written_epoch: int = -1, epoch_start: int = 0, gaps_end: int = 0) -> None:
        self.written_epoch = written_epoch
        """The leader epoch of the last written batch, or -1 if it is unknown."""
        self.written_epoch_start = epoch_start
        """The first offset of that epoch."""
        self.gaps_end = gaps_end
        """There are no gaps between batches from this offset on.

        Compaction and salvage leave gaps, and followers copy them.
        """
        self.written_from = manifest.written_from
        """Quorate wrote the log from this offset on. Before it, Kafka's cleaner may have left gaps between segments."""
        self.epochs_from = manifest.epochs_from
        """Leader epochs are not verified before this offset. Up to it, they may decrease from one batch to the next."""
        self.cleaned_offset = manifest.cleaned_offset
        """The log is compacted up to this offset, or -1 if it was never compacted."""
        self.rewriting = manifest.rewriting
        """Set before a segment is replaced by its copy, and cleared when all such replacements are durable."""

    def pack(self) -> bytes:
        """Return the content of the file ``WRITTEN_EPOCH``."""
        return pack_evidence(self.written_epoch, self.written_epoch_start, self.gaps_end)

    def record_epoch(self, epochs: LeaderEpochCache) -> None:
        """Record that the next batch belongs to the latest epoch."""
        self.written_epoch, self.written_epoch_start = epochs.latest, epochs.latest_start

    def allow_batch_gaps(self, end: int) -> None:
        """Expect gaps between batches before the offset ``end``."""
        self.gaps_end = max(self.gaps_end, end)

    def allow_segment_gaps(self, end: int) -> None:
        """Expect gaps between segments before the offset ``end``."""
        self.written_from = end

    def allow_any_epochs(self, end: int) -> None:
        """Stop verifying the leader epochs of the batches before the offset ``end``."""
        self.epochs_from = end

    def begin_rewrite(self) -> None:
        """Expect segment sizes that differ from the manifest."""
        self.rewriting = True

    def end_rewrite(self, cleaned_offset: int) -> None:
        """Record that all replacements are durable, and that the log is compacted up to ``cleaned_offset``."""
        self.cleaned_offset, self.rewriting = cleaned_offset, False

    def truncate(self, base: int, end: int) -> bool:
        """Lower the recorded offsets after a truncation. The last segment now reaches from ``base`` to ``end``.

        Returns:
            Whether a field of the manifest has changed.
        """
        lowered = base < self.cleaned_offset or end < max(self.written_from, self.epochs_from)
        self.cleaned_offset = min(self.cleaned_offset, base)
        self.written_from, self.epochs_from = min(self.written_from, end), min(self.epochs_from, end)
        if self.written_epoch_start >= end:
            self.written_epoch = -1  # the next write records the new start of its epoch
        return lowered

    def reset(self) -> None:
        """Record that all batches were removed."""
        self.written_epoch = self.cleaned_offset = -1
        self.written_from = self.epochs_from = 0
