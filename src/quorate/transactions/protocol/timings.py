"""The timings of two-phase commit and of its recovery.

The protocol prescribes none, so all values are our own.
"""

from typing import Final

from quorate.common.time_units import DAY, HOUR, MILLISECOND, MINUTE, SECOND

# Commit
ROLLBACK_TIMEOUT: Final = 5 * SECOND
"""The time limit for rolling back branches. Recovery handles those that are not reached."""
DECISION_TIMEOUT: Final = 5 * SECOND
"""The time after the deadline for finding out whether a decision was written."""
APPLY_TIMEOUT: Final = 5 * SECOND
"""The time after the deadline for committing the branches."""
RETRY_BACKOFF: Final = 20 * MILLISECOND
RETRY_BACKOFF_MAX: Final = 500 * MILLISECOND
"""The range of the pause between attempts. It doubles each time."""
OUTCOME_RETENTION: Final = 1 * MINUTE
"""The time after the deadline for which participants keep the outcome of a transaction without a record.

See ``participants.xa.ALONE_RETENTION``.
"""
FENCE_TIMEOUT: Final = 5 * SECOND

# Recovery
GRACE: Final = 2 * SECOND
"""The time after its deadline for which an undecided transaction is left alone, to allow for clock skew."""
SWEEP_INTERVAL: Final = 10 * SECOND
"""The default of ``sweep_every``."""
SWEEP_TIMEOUT: Final = 30 * SECOND
"""The time limit for one participant's part of a sweep."""
RETENTION: Final = 1 * MINUTE
"""The default of ``keep``: the time after its deadline for which a finished decision is kept."""
RESOLVED_RETENTION: Final = 7 * DAY
"""The time for which a decision is kept after an operator has acknowledged its heuristic outcome."""
UNKNOWN_AFTER: Final = 1 * MINUTE
"""The time after its deadline for which a participant may be unsure of an outcome, such as while a session ends."""
AHEAD_MAX: Final = 1 * MINUTE
"""A transaction that began more than this far in the future had a wrong clock.

It counts as overdue, or it would stay prepared until that time.
"""

# Enrollments
ENROLLMENT_EXTENSION: Final = 5 * SECOND
"""The time that one write of an enrollment covers."""
ENROLLMENT_IDLE_TIMEOUT: Final = 1 * HOUR
"""The time after which an unused enrollment is given up, because newer ones may have displaced it from its register."""
QUERY_TIMEOUT: Final = 5 * SECOND
"""The time limit for asking the participants whether they have committed an undecided transaction."""
