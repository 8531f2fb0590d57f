"""The load thresholds at which a broker starts to trade a little latency for throughput."""

from typing import NamedTuple

from quorate.servers.consensus.batching import SIBLINGS


class BusyThresholds(NamedTuple):
    """The load at which Produce delays appends (``AppendBatcher``) and Fetch delays responses (``FetchLinger``).

    These thresholds affect only timing. The simulator lowers them, because it has few clients.
    """

    appends_per_second: int = 1000
    """Small appends are delayed only if they arrive at this rate or faster."""
    producers: int = SIBLINGS
    """Appends are delayed only if at least this many connections have outstanding appends."""
    responses_per_second: int = 500
    """Responses to busy consumers are delayed only above this rate."""
    commits: int = 3
    """A consumer is busy only if one response covers at least this many commits. A transaction causes two commits."""


DEFAULT_THRESHOLDS = BusyThresholds()
