"""The relay's timeouts and intervals, in nanoseconds."""

from typing import Final

from quorate.common.time_units import MICROSECOND, MILLISECOND, SECOND

LEASE: Final = 5 * SECOND  # Events wait this long after a relay has died.
LEASE_POLL: Final = 500 * MILLISECOND  # The shortest time between two statements for the lease.
TURN: Final = 30 * SECOND  # After this time, a relay with stuck events lets another relay try.

SHORTEST_POLL: Final = 5 * MILLISECOND  # Limits polling, because a query costs much more than an extra event.
LONGEST_REST: Final = 2 * SECOND  # Limited, because a slow query may just have been waiting for a lock.
"""The longest pause after a slow query."""
POLL_PER_EXCLUSION: Final = 500 * MICROSECOND  # Each exclusion makes the query more expensive.
"""The extra pause for each topic or key that a query excludes."""
LONGEST_RESCAN_PAUSE: Final = 60 * SECOND  # An event with a reused sequence number waits at most this long.
SURVEY: Final = 500 * MILLISECOND  # The interval between surveys. Polls rescan about this much history.

LONG_POLL: Final = 80 * MILLISECOND  # Short, because it blocks migrations, and slow query logs often start at 100 ms.
"""The timeout of a long poll."""
IDLE_AFTER: Final = 10 * SECOND  # Limited, because long polls cost more than pauses.
"""After this time without an event, the relay stops using long polls."""

ACTIVE: Final = 2 * SECOND  # After an event of another key, the batches of a busy key stay small for this long.
SLOW: Final = 500 * MILLISECOND  # Keys wait this long for the slowest one in their batch.
QUARANTINE: Final = 30 * SECOND  # A topic that was slow or failed stays off the shared connections for this long.
FIRST_RETRY: Final = 100 * MILLISECOND  # retry.backoff.ms of Kafka's clients
LONGEST_RETRY: Final = 10 * SECOND  # reconnect.backoff.max.ms of librdkafka
TOPIC_RETRY: Final = 1 * SECOND  # The pause between the retries of a topic's keys, while they all fail.
