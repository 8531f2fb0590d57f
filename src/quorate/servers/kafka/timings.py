"""The fixed timings of the quorum, replication and the coordinators. Those that users can change are in ``config``.

The comment after a value names its source in Apache Kafka, or gives the reason for our own choice.
"""

from typing import Final

from quorate.common.time_units import MILLISECOND, MINUTE, SECOND

# Requests to the controllers
CONTROLLER_TIMEOUT: Final = 30 * SECOND  # Kafka's request.timeout.ms.
"""The time limit of a request to the active controller, with its retries."""
CONTROLLER_SILENCE_MAX: Final = 5 * SECOND  # Below broker.session.timeout.ms (9 s), to switch before a session ends.
"""The time without a response after which a controller counts as dead, and the next one is tried."""
CONTROLLER_BACKOFF: Final = 20 * MILLISECOND  # Kafka's controller.quorum.retry.backoff.ms.
"""The delay before a request that no controller accepted is retried, unless a new leader appears first."""
ERROR_BACKOFF: Final = 1 * SECOND  # Long enough that a lasting error causes little load.
"""The delay before a node tries again to report its log directories, or to load or write a coordinator's log."""
VOTERS_INTERVAL: Final = 500 * MILLISECOND  # Much shorter than the restart that a configuration change needs.
"""How often a controller compares the configured voters with the stored ones, or looks for the quorum."""
INITIAL_STATE_TIMEOUT: Final = 2 * SECOND  # Kafka's controller.quorum.request.timeout.ms.
"""The timeout for fetching a voter's initial state."""

# Fetching the metadata log
METADATA_FETCH_WAIT: Final = 1 * SECOND  # How often an idle broker learns whether its controller has a leader.
METADATA_FETCH_TIMEOUT: Final = 3 * SECOND  # Must exceed METADATA_FETCH_WAIT.
"""The time for which a controller holds an empty fetch, and the longer time after which the broker abandons it."""
METADATA_FETCH_WAIT_MAX: Final = 5 * SECOND  # Caps the wait that a fetch asks for. Exceeds METADATA_FETCH_WAIT.
METADATA_FETCH_BACKOFF: Final = 50 * MILLISECOND  # Short enough to try all controllers during one election.
"""The delay before the next controller is tried."""
LEADERLESS_MAX: Final = 1 * SECOND  # Two default election timeouts.
"""How long a broker stays with a controller that has no leader. That controller may be partitioned from the quorum."""
CATCH_UP_MAX: Final = 1 * SECOND  # Far longer than a metadata fetch takes, far below a client's request.timeout.ms.
"""The longest time for which the response to a forwarded request waits until this broker has seen the change."""

# Broker sessions. Apache Kafka fences a broker only after broker.session.timeout.ms. These timings fence it sooner.
RECONNECT_GRACE: Final = 200 * MILLISECOND  # A live broker reconnects and sends a heartbeat within milliseconds.
"""The grace period in which a broker must reconnect after its connection has closed, or else it counts as dead."""
RECONNECT_GRACE_MAX: Final = 8 * RECONNECT_GRACE  # Three doublings, which stay below BROKER_SILENCE_MAX.
GRACE_RESET_TIME: Final = 1 * MINUTE  # Many session timeouts, so a flapping link keeps its longer grace period.
"""The time without a false alarm after which the grace period returns to ``RECONNECT_GRACE``.

In a false alarm, a broker was counted as dead but turned out to be alive.
"""
BROKER_SILENCE_MAX: Final = 2500 * MILLISECOND  # Must exceed broker.heartbeat.interval.ms (2 s).
"""A broker that is also a voter is fenced after being silent for this long, unless a session timeout is configured."""
SUSPICION_TIME: Final = 1 * SECOND  # Brief, because the voter may be alive.
"""The time for which a voter whose link has closed is suspected to be down."""
LIFECYCLE_BACKOFF_MIN: Final = 50 * MILLISECOND  # Below RECONNECT_GRACE, so that the first retry is in time.
LIFECYCLE_BACKOFF_MAX: Final = 1 * SECOND  # Below broker.heartbeat.interval.ms (2 s).
"""The bounds of the exponential backoff after a broker's failed registration or heartbeat."""
HEARTBEAT_DELAY_MAX: Final = 2 * SECOND  # Kafka's controller.quorum.request.timeout.ms.
"""How late the response to a heartbeat may be before the broker counts as not ready."""
SHUTDOWN_TIME: Final = 5 * SECOND  # Below the 10 s after which Docker kills a stopping container.
"""The time for which a stopping broker waits until other brokers have taken over its leaderships.

When a whole cluster stops, no broker may be left to take over.
"""

# Replication
FETCH_BACKOFF_MIN: Final = 20 * MILLISECOND  # Kafka always pauses for replica.fetch.backoff.ms (1 s).
"""A follower's first pause after a failed fetch. It doubles up to the configured maximum."""
UNCLEAN_RECOVERY_TIMEOUT: Final = 9 * SECOND  # Kafka gives a silent broker as long (broker.session.timeout.ms).
"""The time that a leader waits for absent replicas, unless it knows that it has lost records."""
FETCH_SESSION_EVICTION: Final = 2 * MINUTE  # Kafka's MIN_INCREMENTAL_FETCH_SESSION_EVICTION_MS.
"""The idle time after which a fetch session may be evicted."""

# Coordinators
NEW_MEMBER_TIMEOUT: Final = 5 * MINUTE  # Kafka's CLASSIC_GROUP_NEW_MEMBER_JOIN_TIMEOUT_MS.
"""The time that a new member's JoinGroup may wait.

A member without an id sends no heartbeats, so only this timeout reveals that it is gone.
"""
MARKER_BACKOFF: Final = 50 * MILLISECOND  # Much shorter than a leader change, because consumers wait for markers.
"""The delay before a transaction marker is sent again, if a partition has no leader or its leader cannot write."""
VERIFICATION_BACKOFF: Final = 20 * MILLISECOND  # Kafka's add.partitions.to.txn.retry.backoff.ms.
VERIFICATION_TIMEOUT: Final = 2 * SECOND  # Far below a producer's request.timeout.ms (30 s).
"""How long a leader retries the verification of a transaction, for example while the coordinator moves."""
