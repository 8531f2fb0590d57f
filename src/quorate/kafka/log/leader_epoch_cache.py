"""Which leader epoch began at which offset of a partition's log."""

from bisect import bisect_right


class LeaderEpochCache:
    """Epochs and their first offsets both grow. Kept in ``leader-epoch-checkpoint``.

    ``saved``: whether the file has them as they are. It need not: what it lacks is in the batches that recovery reads.
    """

    __slots__ = ("_epochs", "_starts", "latest", "saved")

    def __init__(self, entries: list[tuple[int, int]] | None = None) -> None:
        self._epochs = [epoch for epoch, _ in entries or ()]
        self._starts = [start for _, start in entries or ()]
        self.latest = self._epochs[-1] if self._epochs else -1
        """The newest epoch, -1 if there is none."""
        self.saved = True

    @property
    def latest_start(self) -> int:
        """The first offset of the newest epoch; 0 if there is none."""
        return self._starts[-1] if self._starts else 0

    def entries(self) -> list[tuple[int, int]]:
        """Pairs of epoch and first offset."""
        return list(zip(self._epochs, self._starts, strict=True))

    def assign(self, epoch: int, start_offset: int) -> None:
        """``epoch`` begins at ``start_offset``; nothing changes if it had begun already. The log does it by itself for each appended batch; a new leader does it at once.

        Entries that it contradicts go, such as one that has no records and begins at the same offset.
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
        """(the largest epoch that is not above ``epoch``, where it ended), or (-1, -1) if that is not known.

        ``log_end``: the end offset of the log, which is the end of the latest epoch. As LeaderEpochFileCache.endOffsetFor has it (KIP-101, KIP-279): an epoch before all
        that are known ended where the first of them began, because its records are no longer there.
        """
        if epoch == -1 or epoch > self.latest:
            return -1, -1
        if epoch == self.latest:
            return epoch, log_end
        above = bisect_right(self._epochs, epoch)
        return (self._epochs[above - 1] if above else epoch), self._starts[above]

    def epoch_of(self, offset: int) -> int:
        """The leader epoch of the batch at ``offset``, -1 if that is not known."""
        at = bisect_right(self._starts, offset)
        return self._epochs[at - 1] if at else -1

    def next_start(self, offset: int, default: int) -> int:
        """Where the first epoch that begins after ``offset`` does so; ``default`` if there is none."""
        at = bisect_right(self._starts, offset)
        return self._starts[at] if at < len(self._starts) else default

    def truncate_from_end(self, end: int) -> None:
        """The log ends at ``end`` now: epochs that begin there or later are gone."""
        while self._starts and self._starts[-1] >= end:
            self._epochs.pop()
            self._starts.pop()
            self.saved = False
        self.latest = self._epochs[-1] if self._epochs else -1

    def truncate_from_start(self, start: int) -> None:
        """The log starts at ``start`` now; the epoch of that offset begins there."""
        gone = bisect_right(self._starts, start) - 1
        if gone >= 0 and (gone or self._starts[0] != start):
            del self._epochs[:gone], self._starts[:gone]
            self._starts[0] = start
            self.saved = False
