"""The fixed timings of the registry. Clients choose the TTLs and the intervals of their checks.

The comment after a value names its source in Consul, or gives the reason for our own choice.
"""

from typing import Final

from quorate.common.time_units import MILLISECOND, SECOND

ELECTION_GRACE: Final = 400 * MILLISECOND  # Several of the store's 50 ms retries of a held request.
"""A new leader expires nothing for this time, so that heartbeats delayed by the election can arrive."""
OUTAGE: Final = 2 * SECOND  # Four election timeouts, so that an ordinary election does not count as an outage.
"""After this time without a leader, clients may have given up a heartbeat, so all TTLs start again."""
EXPIRY_RETRY_DELAY: Final = 200 * MILLISECOND  # The delay after a failed write of an expiry. Far below a TTL.
MEMBER_POLL_INTERVAL: Final = 500 * MILLISECOND  # A quarter of MEMBER_FAILED_AFTER.
MEMBER_FAILED_AFTER: Final = 2 * SECOND  # Four times the longest pause before Paxos dials a member again.
"""If a member has no connection to the leader for this time, it counts as failed."""
CATCH_UP_TIMEOUT: Final = 100 * MILLISECOND  # Far above the round trip in which the entry normally arrives.
"""The time after which a member that lacks a committed entry asks the leader."""
START_TIMEOUT: Final = 2 * SECOND  # Four election timeouts.
"""A member that finds no leader for this time after its start serves stale reads from its disk."""
CHECK_TIMEOUT: Final = 10 * SECOND  # Consul's default for HTTP and TCP checks.
"""The timeout of a check that specifies none."""
QUERY_WAIT: Final = 30 * SECOND  # Far below Consul's default of five minutes.
"""The wait time of our client's blocking queries. It bounds how long a hung member goes unnoticed."""
