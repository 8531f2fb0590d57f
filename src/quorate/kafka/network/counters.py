"""What a broker counts for its metrics. Handlers add to plain numbers; ``quorate.kafka.metrics`` reads them when it is asked.

A partition that moves away takes nothing from its topic's counters, and a deleted topic nothing from their sum: counters never fall.
"""

from collections import deque
from collections.abc import Container
from typing import Final

from quorate.kafka.protocol import ErrorCode

RECENT: Final = 1024
"""Quantiles are those of so many requests, the last ones."""
FETCH_CONSUMER: Final = -1
FETCH_FOLLOWER: Final = -2
"""Kinds of requests beside the numbers of the APIs: Fetch is counted by who asks."""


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
"""Errors that are no failures of the broker's: a client that turns to another leader, or sends what no broker would take. Kafka does not count them either."""


class RequestTimes:
    """Of one kind of request. Nanoseconds, from its arrival to its answer."""

    __slots__ = ("count", "recent", "total")

    def __init__(self) -> None:
        self.count = 0
        self.total = 0
        self.recent: deque[int] = deque(maxlen=RECENT)


class BrokerTopicMetrics:
    """Of one topic, or of all. Requests are counted once for each partition in them, as Kafka does it."""

    __slots__ = (
        "bytes_in",
        "bytes_out",
        "failed_fetches",
        "failed_produces",
        "fetches",
        "messages_in",
        "produces",
        "replicated_in",
        "replicated_out",
    )

    def __init__(self) -> None:
        self.bytes_in = 0
        """Appended here by the leader; ``replicated_in``: as a follower."""
        self.bytes_out = 0
        """To consumers; ``replicated_out``: to followers."""
        self.failed_fetches = 0
        self.failed_produces = 0
        self.fetches = 0
        self.messages_in = 0
        self.produces = 0
        self.replicated_in = 0
        self.replicated_out = 0

    def add(self, other: "BrokerTopicMetrics") -> None:
        for name in self.__slots__:
            setattr(self, name, getattr(self, name) + getattr(other, name))


class BrokerTopicStats:
    def __init__(self) -> None:
        self.topics: dict[str, BrokerTopicMetrics] = {}
        self._deleted = BrokerTopicMetrics()
        """Of topics that were deleted."""

    def of(self, topic: str) -> BrokerTopicMetrics:
        found = self.topics.get(topic)
        if found is None:
            found = self.topics[topic] = BrokerTopicMetrics()
        return found

    def retain(self, topics: Container[str]) -> None:
        """Forget all others."""
        for name in [name for name in self.topics if name not in topics]:
            self._deleted.add(self.topics.pop(name))

    def sum(self) -> BrokerTopicMetrics:
        total = BrokerTopicMetrics()
        total.add(self._deleted)
        for traffic in self.topics.values():
            total.add(traffic)
        return total
