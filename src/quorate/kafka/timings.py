"""The fixed timings of the quorum and of replication. Those that users can change are broker settings, in ``config``.

A value is Apache Kafka's if its description names that setting's default, and otherwise our own.
"""

from typing import Final

from quorate.common.time_units import MILLISECOND, MINUTE, SECOND

# Requests to the controllers
CONTROLLER_TIMEOUT: Final = 30 * SECOND
"""The time limit of a request to the active controller, with its retries. It is the default ``request.timeout.ms``."""
CONTROLLER_SILENCE_MAX: Final = 5 * SECOND
"""The time without a response after which a controller counts as dead, and the next one is tried."""
CONTROLLER_BACKOFF: Final = 20 * MILLISECOND
"""The delay before a request that no controller accepted is retried, unless a new leader appears first.

It is the default ``controller.quorum.retry.backoff.ms``.
"""
FAILED_REQUEST_BACKOFF: Final = 1 * SECOND
"""The delay before a node tries again to join the quorum, or to report its log directories."""
INITIAL_STATE_TIMEOUT: Final = 2 * SECOND
"""The timeout for fetching a voter's initial state. It is the default ``controller.quorum.request.timeout.ms``."""

# Fetching the metadata log
METADATA_FETCH_WAIT: Final = 1 * SECOND
METADATA_FETCH_TIMEOUT: Final = 3 * SECOND
"""The time for which a controller holds an empty fetch, and the longer time after which the broker gives it up."""
METADATA_FETCH_BACKOFF: Final = 50 * MILLISECOND
"""The delay before the next controller is tried."""
LEADERLESS_MAX: Final = 1 * SECOND
"""The time after which a controller without a leader is left for another. It may be partitioned from the quorum."""
CATCH_UP_MAX: Final = 1 * SECOND
"""The longest time for which the response to a forwarded request waits until this broker has seen the change."""

# Broker sessions. Apache Kafka fences only after broker.session.timeout.ms; these make it sooner.
RECONNECT_GRACE: Final = 200 * MILLISECOND
"""The time for a broker to reconnect. A live broker reconnects and sends a heartbeat within milliseconds."""
RECONNECT_GRACE_MAX: Final = 8 * RECONNECT_GRACE
GRACE_RESET_TIME: Final = 1 * MINUTE
"""The time without a false alarm after which the grace period returns to ``RECONNECT_GRACE``."""
BROKER_SILENCE_MAX: Final = 2500 * MILLISECOND
"""Longer than the heartbeat interval, so that a broker that can reach this controller is not fenced."""
SUSPICION_TIME: Final = 1 * SECOND
"""The time for which a voter whose link has closed is suspected. It is brief, because the voter may be alive."""
LIFECYCLE_BACKOFF_MIN: Final = 50 * MILLISECOND
LIFECYCLE_BACKOFF_MAX: Final = 1 * SECOND
"""The bounds of the exponential backoff after a broker's failed registration or heartbeat."""

# Replication
FETCH_BACKOFF_MIN: Final = 20 * MILLISECOND
"""A follower's first pause after a failed fetch. It doubles up to the configured maximum."""
UNCLEAN_RECOVERY_TIMEOUT: Final = 5 * SECOND
"""The time that a leader waits for absent replicas, unless it knows that it has lost records."""
