"""The timings of two-phase commit and of its recovery.

The protocol prescribes none, so all values are our own. The comment after a value gives its reason.
"""

from typing import Final

from quorate.common.time_units import DAY, HOUR, MILLISECOND, MINUTE, SECOND

# Commit
ROLLBACK_TIMEOUT: Final = 5 * SECOND  # Exceeds the 2 s lock timeout on our own tables. The caller waits for it.
"""The time limit for rolling back branches. Recovery handles those that are not reached."""
DECISION_TIMEOUT: Final = 5 * SECOND  # Exceeds an election in the log's cluster.
"""The time after the deadline for finding out whether a decision was written."""
APPLY_TIMEOUT: Final = 5 * SECOND  # The first attempt gets half, which must exceed postgres.DIRECT_TIMEOUT.
"""The time after the deadline for committing the branches."""
RETRY_BACKOFF: Final = 20 * MILLISECOND  # Short, because the branches hold their locks.
RETRY_BACKOFF_MAX: Final = 500 * MILLISECOND  # A tenth of the time limits above.
"""The range of the pause between attempts. It doubles each time."""
OUTCOME_RETENTION: Final = 1 * MINUTE  # Must not exceed xa.ALONE_RETENTION less twice CLOCK_SKEW_MAX.
"""The time after the deadline for which participants keep the outcome of a transaction without a record."""
FENCE_TIMEOUT: Final = 5 * SECOND  # Far below SWEEP_TIMEOUT, so that a sweep gets to the other branches.
"""The time limit for a branch's session to end."""
CLOCK_SKEW_MAX: Final = 1 * MINUTE  # Generous, because a greater skew makes transactions fail.
"""The maximum clock skew between a coordinator and an XA server."""

# Recovery
GRACE: Final = 2 * SECOND  # Far above the skew of synchronized clocks. Abandoned locks last this much longer.
"""The time after its deadline for which an undecided transaction is left alone, to allow for clock skew."""
SWEEP_INTERVAL: Final = 10 * SECOND  # Balances the load of sweeps against the time for which locks stay held.
"""The default of ``sweep_every``."""
SWEEP_TIMEOUT: Final = 30 * SECOND  # Exceeds the 14 s that a sweep waits for a hung Kafka broker.
"""The time limit for one participant's part of a sweep."""
CHECK_TIMEOUT: Final = 10 * SECOND  # One SWEEP_INTERVAL.
"""The time after which a sweep leaves the remaining pages of a check to the next sweep."""
RETENTION: Final = 1 * MINUTE  # Far above the time limits of a commit after its deadline.
"""The default of ``keep``: the time after its deadline for which a finished decision is kept."""
RESOLVED_RETENTION: Final = 7 * DAY  # A week for people to look into the case.
"""The time for which a decision is kept after an operator has acknowledged its heuristic outcome."""
RETIRED_AFTER: Final = 7 * DAY  # Kafka's default retention, after which its witnesses are gone too.
"""The time beyond ``keep`` for which a sweep preserves the evidence that only another service can evaluate."""
UNKNOWN_AFTER: Final = 1 * MINUTE  # Several sweeps, each of which tries to end that session.
"""The time after its deadline for which a participant may be unsure of an outcome, such as while a session ends."""
AHEAD_MAX: Final = 1 * MINUTE  # As much as CLOCK_SKEW_MAX allows.
"""A transaction that began more than this far in the future had a wrong clock.

It counts as overdue, or it would stay prepared until that time.
"""

# Enrollments
ENROLLMENT_EXTENSION: Final = 5 * SECOND  # Long enough that many transactions share one write.
"""The time that one write of an enrollment covers."""
ENROLLMENT_IDLE_TIMEOUT: Final = 1 * HOUR  # Far above ENROLLMENT_EXTENSION, so that enrolling is rare.
"""The time after which an unused enrollment is given up, because newer ones may have displaced it from its register."""

# Requests
QUERY_TIMEOUT: Final = 5 * SECOND  # Exceeds the 2 s lock timeout on our own tables, and an election.
"""The time limit for one request to the log or to the participants, if no transaction's deadline applies."""
SETUP_TIMEOUT: Final = 30 * SECOND  # A dozen requests, which create files and wait for their flushes.
"""The time limit for creating the tables of the decision log."""
STORE_TIMEOUT_MIN: Final = 50 * MILLISECOND  # One round trip and flush, even if the deadline has passed.
