"""The load from which a broker trades a little latency for throughput."""

from typing import NamedTuple

from quorate.consensus.batching import SIBLINGS


class BusyThresholds(NamedTuple):
    """The load at which Produce delays appends (``AppendBatcher``) and Fetch delays responses (``FetchLinger``).

    They affect only timing. The simulator lowers them, because it has few clients.
    """

    appends_per_second: int = 1000
    """The rate of small appends from which any are delayed."""
    producers: int = SIBLINGS
    """The number of connections with outstanding appends from which any are delayed."""
    responses_per_second: int = 500
    """The rate of responses to busy consumers above which they are delayed."""
    commits: int = 3
    """The number of commits in one response from which a consumer is busy. One transaction causes two."""


DEFAULT_THRESHOLDS = BusyThresholds()
