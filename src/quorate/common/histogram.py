"""A histogram with logarithmic buckets that is cheap to record into."""

from bisect import bisect_left
from typing import Final

_NO_MINIMUM: Final = 1 << 63
_RECENT_MAX: Final = 256


class Histogram:
    """A distribution: the sum, the extremes, and bucket counts. There are four buckets for each power of two.

    Values are non-negative integers below 2**63. A quantile is off by at most an eighth of its value.
    """

    __slots__ = ("_buckets", "_least", "_maximum", "_recent", "_total")

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self._total = 0
        self._least = _NO_MINIMUM
        self._maximum = 0
        self._buckets = [0] * 256
        self._recent: list[int] = []
        """Single values that are not in the fields above yet.

        They are buffered because even a single write request records nine values. Sorting a few hundred at once takes a
        third of the time of adding them one by one.
        """

    def record(self, value: int, count: int = 1) -> None:
        """Record ``value``, ``count`` times."""
        if count == 1:
            recent = self._recent
            recent.append(value)
            if len(recent) >= _RECENT_MAX:
                self._settle()
        else:
            self._add(value, value, value * count, count)

    def _add(self, least: int, greatest: int, total: int, count: int) -> None:
        """Add ``count`` values that fall into the same bucket."""
        if least < self._least:
            self._least = least
        if greatest > self._maximum:
            self._maximum = greatest
        self._total += total
        shift = least.bit_length() - 3
        # The two bits after the leading one select the quarter.
        self._buckets[(shift << 2) + (least >> shift) if shift > 0 else least] += count

    def _settle(self) -> None:
        recent = self._recent
        recent.sort()
        start = 0
        while start < len(recent):
            least = recent[start]
            shift = max(least.bit_length() - 3, 0)
            end = bisect_left(recent, (least >> shift) + 1 << shift, start)
            self._add(least, recent[end - 1], sum(recent[start:end]), end - start)
            start = end
        recent.clear()

    @property
    def buckets(self) -> list[int]:
        self._settle()
        return self._buckets

    @property
    def total(self) -> int:
        self._settle()
        return self._total

    @property
    def count(self) -> int:
        return sum(self.buckets)

    @property
    def minimum(self) -> int:
        """The smallest value, or 0 if the histogram is empty."""
        self._settle()
        return 0 if self._least == _NO_MINIMUM else self._least

    @property
    def maximum(self) -> int:
        self._settle()
        return self._maximum

    def merged(self, other: Histogram) -> Histogram:
        """Return a new histogram with the values of both."""
        both = Histogram()
        both._buckets = [mine + theirs for mine, theirs in zip(self.buckets, other.buckets, strict=True)]
        both._total = self._total + other._total
        both._least = min(self._least, other._least)
        both._maximum = max(self._maximum, other._maximum)
        return both

    def mean(self) -> float:
        return self.total / (self.count or 1)

    def quantile(self, share: float) -> float:
        """Return a quantile (``share`` is from 0 to 1, and 0.5 gives the median), or 0 if the histogram is empty."""
        count = self.count
        if not count:
            return 0.0
        rank = share * count
        seen = 0
        for index, events in enumerate(self.buckets):
            seen += events
            if events and seen >= rank:
                shift = max((index >> 2) - 1, 0)
                low = (index - (shift << 2)) << shift
                value = low + (1 << shift) / 2 if shift else low
                return min(max(value, self.minimum), self.maximum)
        return float(self.maximum)
