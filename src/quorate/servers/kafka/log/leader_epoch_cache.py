"""The start offset of each leader epoch in a partition's log (Kafka's ``LeaderEpochFileCache``)."""

from bisect import bisect_right


class LeaderEpochCache:
    """The leader epochs and their start offsets, both in ascending order.

    ``saved`` says whether ``leader-epoch-checkpoint`` is up to date. The file may lag, because recovery finds the
    missing epochs in the batches that it reads.
    """

    def __init__(self, entries: list[tuple[int, int]] | None = None) -> None:
        self._epochs = [epoch for epoch, _ in entries or ()]
        self._starts = [start for _, start in entries or ()]
        self.latest = self._epochs[-1] if self._epochs else -1
        """The newest epoch, or -1 if there is none."""
        self.saved = True

    @property
    def latest_start(self) -> int:
        """The start offset of the newest epoch, or 0 if there is none."""
        return self._starts[-1] if self._starts else 0

    def entries(self) -> list[tuple[int, int]]:
        """Return the pairs of epoch and start offset."""
        return list(zip(self._epochs, self._starts, strict=True))

    def assign(self, epoch: int, start_offset: int) -> None:
        """Record that ``epoch`` starts at ``start_offset``, unless it has already started.

        The log calls this for appended batches, and a new leader calls it at once. Conflicting entries are removed,
        such as an epoch without records that starts at the same offset.
        """
        if epoch == self.latest and start_offset >= self._starts[-1]:
            return
        while self._epochs and (self._epochs[-1] >= epoch or self._starts[-1] >= start_offset):
            self._epochs.pop()
            self._starts.pop()
        self._epochs.append(epoch)
        self._starts.append(start_offset)
        self.latest = epoch
        self.saved = False

    def end_of(self, epoch: int, log_end: int) -> tuple[int, int]:
        """Return the largest epoch that is not above ``epoch`` and its end offset, or (-1, -1) if that is unknown.

        ``log_end`` is the log end offset, at which the latest epoch ends. This follows
        ``LeaderEpochFileCache.endOffsetFor`` (KIP-101, KIP-279): an epoch older than all known ones ends where the
        first known one starts, because its records no longer exist.
        """
        if epoch == -1 or epoch > self.latest:
            return -1, -1
        if epoch == self.latest:
            return epoch, log_end
        above = bisect_right(self._epochs, epoch)
        return (self._epochs[above - 1] if above else epoch), self._starts[above]

    def epoch_of(self, offset: int) -> int:
        """Return the leader epoch of the batch at ``offset``, or -1 if it is unknown."""
        at = bisect_right(self._starts, offset)
        return self._epochs[at - 1] if at else -1

    def next_start(self, offset: int, default: int) -> int:
        """Return the start of the first epoch that starts after ``offset``, or ``default`` if there is none."""
        at = bisect_right(self._starts, offset)
        return self._starts[at] if at < len(self._starts) else default

    def truncate_from_end(self, end: int) -> None:
        """Remove the epochs that start at or after ``end``."""
        while self._starts and self._starts[-1] >= end:
            self._epochs.pop()
            self._starts.pop()
            self.saved = False
        self.latest = self._epochs[-1] if self._epochs else -1

    def truncate_from_start(self, start: int) -> None:
        """Remove the epochs before the new log start offset, and let the epoch of that offset start there."""
        removed = bisect_right(self._starts, start) - 1
        if removed >= 0 and (removed or self._starts[0] != start):
            del self._epochs[:removed], self._starts[:removed]
            self._starts[0] = start
            self.saved = False
