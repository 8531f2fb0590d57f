"""The counters behind a broker's metrics. Handlers increment them, and ``kafka.metrics`` reads them on demand.

Counters never decrease. A topic keeps the counts of a partition that moves away, and the total keeps those of a deleted
topic.
"""

from collections import deque
from collections.abc import Iterable
from typing import Final

from quorate.servers.kafka.protocol import ErrorCode

RECENT: Final = 1024
"""The number of most recent requests from which quantiles are computed."""
FETCH_CONSUMER: Final = -1
FETCH_FOLLOWER: Final = -2
"""Request kinds in addition to the API keys: Fetch is counted separately for consumers and followers."""


EXPECTED_ERRORS: Final = frozenset(
    (
        ErrorCode.CORRUPT_MESSAGE,
        ErrorCode.FENCED_LEADER_EPOCH,
        ErrorCode.MESSAGE_TOO_LARGE,
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        ErrorCode.OFFSET_OUT_OF_RANGE,
        ErrorCode.RECORD_LIST_TOO_LARGE,
        ErrorCode.UNKNOWN_LEADER_EPOCH,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    )
)
"""Errors that do not count as failed requests, as in Kafka.

They mean that the client must use another leader, or has sent something that no broker would accept.
"""


class RequestTimes:
    """The latencies of one kind of request, from arrival to response, in nanoseconds."""

    def __init__(self) -> None:
        self.count = 0
        self.total = 0
        self.recent: deque[int] = deque(maxlen=RECENT)


class BrokerTopicMetrics:
    """The counters of one topic, or of all topics. As in Kafka, a request counts once for each of its partitions."""

    def __init__(self) -> None:
        self.bytes_in = 0
        """The bytes appended as the leader. ``replicated_in`` counts those appended as a follower."""
        self.bytes_out = 0
        """The bytes sent to consumers. ``replicated_out`` counts those sent to followers."""
        self.failed_fetches = 0
        self.failed_produces = 0
        self.fetches = 0
        self.messages_in = 0
        self.produces = 0
        self.replicated_in = 0
        self.replicated_out = 0

    def add(self, other: BrokerTopicMetrics) -> None:
        for name, count in vars(other).items():
            setattr(self, name, getattr(self, name) + count)


class BrokerTopicStats:
    """The counters of all topics on a broker."""

    def __init__(self) -> None:
        self.topics: dict[str, BrokerTopicMetrics] = {}
        self._deleted = BrokerTopicMetrics()
        """The sum of the counters of deleted topics."""

    def of(self, topic: str) -> BrokerTopicMetrics:
        found = self.topics.get(topic)
        if found is None:
            found = self.topics[topic] = BrokerTopicMetrics()
        return found

    def drop(self, topics: Iterable[str]) -> None:
        """Drop the counters of these topics, but keep their counts in the total."""
        for name in topics:
            if name in self.topics:
                self._deleted.add(self.topics.pop(name))

    def sum(self) -> BrokerTopicMetrics:
        total = BrokerTopicMetrics()
        total.add(self._deleted)
        for traffic in self.topics.values():
            total.add(traffic)
        return total
