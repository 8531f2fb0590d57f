"""The fixed timings of the registry. Clients choose the TTLs and the intervals of their checks.

The values are our own, for the design of decision 48.
"""

from typing import Final

from quorate.common.time_units import MILLISECOND, SECOND

ELECTION_GRACE: Final = 400 * MILLISECOND
"""A new leader expires nothing for this time, in which the heartbeats that the election has delayed arrive."""
OUTAGE: Final = 2 * SECOND
"""After this time without a leader, clients may have given up a heartbeat, so all TTLs start again."""
EXPIRY_RETRY_DELAY: Final = 200 * MILLISECOND
PRESERVED_INTERVAL: Final = 1 * SECOND
"""The interval at which a lease that self-preservation keeps is checked again."""
MEMBER_POLL_INTERVAL: Final = 500 * MILLISECOND
MEMBER_FAILED_AFTER: Final = 2 * SECOND
"""The time without a connection to the leader after which other members take over a member's records."""
CATCH_UP_TIMEOUT: Final = 100 * MILLISECOND
"""The time after which a member that lacks a committed entry asks the leader."""
START_TIMEOUT: Final = 2 * SECOND
"""A member that finds no leader for this time after its start serves stale reads from its disk."""
