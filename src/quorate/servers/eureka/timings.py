"""The fixed timings of a Eureka server.

The comment after a value names its source in Eureka, or gives the reason for our own choice.
"""

from typing import Final

from quorate.common.time_units import MILLISECOND, MINUTE, SECOND

# Leases
RENEWAL_INTERVAL: Final = 30 * SECOND  # Eureka's DEFAULT_LEASE_RENEWAL_INTERVAL.
LEASE_DURATION: Final = 90 * SECOND  # Eureka's DEFAULT_LEASE_DURATION.
EVICTION_INTERVAL: Final = 1 * MINUTE  # Eureka's evictionIntervalTimerInMs.
RECOUNT_INTERVAL: Final = 15 * MINUTE  # Eureka's renewalThresholdUpdateIntervalMs.

# Lists
DELTA_RETENTION: Final = 3 * MINUTE  # Eureka's retentionTimeInMSInDeltaQueue.
"""The time for which a change stays in the delta."""
ENCODING_RETENTION: Final = 3 * MINUTE  # Eureka's responseCacheAutoExpirationInSeconds.
"""The time for which a list may show an outdated ``lastRenewalTimestamp``."""
CACHE_INTERVAL: Final = 30 * SECOND  # Eureka's responseCacheUpdateIntervalMs.
TEST_CACHE_INTERVAL: Final = 1 * SECOND  # Long enough to show a stale list, and short enough for a test that polls.

# Peers
BATCH_DELAY: Final = 20 * MILLISECOND  # Eureka's MAX_BATCHING_DELAY_MS is 500 ms.
"""The shortest time between two batches to a peer, unless a full batch waits."""
RETRY_DELAY: Final = 1 * SECOND  # Eureka's SERVER_UNAVAILABLE_SLEEP_TIME_MS.
"""The delay after a batch, or a write to the catalog, has failed."""
PEER_TIMEOUT: Final = 5 * SECOND  # Below the 8 s for which a client waits (eurekaServerReadTimeoutSeconds).
"""The time limit of a request to a peer. A server that starts holds its clients' requests for at most this long."""
TASK_RETENTION: Final = 30 * SECOND  # Eureka's maxTimeForReplication.
"""The time for which a cancellation or a status override waits for an unreachable peer."""
START_POLL_INTERVAL: Final = 10 * MILLISECOND  # Far below the time that a process needs to start.
PROBE_INTERVAL: Final = 5 * SECOND  # Eureka sends no probes. This is a sixth of its heartbeat interval.
"""The interval of the empty batches to a peer for which no operation waits."""
DEREGISTRATION_TIMEOUT: Final = 1 * SECOND  # Many batches long, and a fifth of the time that a server has to stop.
"""The time for which a server that stops waits until its peers have removed its own instance."""
