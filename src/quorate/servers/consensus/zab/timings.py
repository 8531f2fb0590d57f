"""The fixed timings of Zab. Pings and the limits on synchronization follow ``tickTime`` in ``zoo.cfg``.

The comment after a value names its source in Apache ZooKeeper, or gives the reason for our own choice.
"""

from typing import Final

from quorate.common.time_units import MILLISECOND, SECOND

# Elections
FINALIZE_WAIT: Final = 200 * MILLISECOND  # Apache's finalizeWait.
"""The longest wait for a better vote after a quorum agrees. It ends once all connected voters have voted."""
RESEND_MIN: Final = 200 * MILLISECOND  # Apache's minNotificationInterval.
RESEND_MAX: Final = 2 * SECOND  # With Apache's maxNotificationInterval, a lost vote can cost a minute.
"""The range of the interval at which a vote is sent again."""
PROMPT_INTERVAL: Final = 10 * SECOND  # Far above RESEND_MAX, because a prompt restarts Apache's election.
"""The interval at which a member prompts the other voters while it waits for a member, or has no weight."""
SILENCE_MAX: Final = 3 * SECOND  # Must exceed RESEND_MAX.
"""The time for which LOOKING votes may go unanswered."""
STARTUP_WAIT: Final = 1 * SECOND  # Several redials, so that every voter that runs is reached.
"""The time after a start in which an election waits for unreachable voters, as Apache's always does."""
READ_ONLY_GRACE_MIN: Final = 2 * SECOND  # Apache's QuorumPeer waits this long before read-only mode.

# Connections
ELECTION_DIAL_TIMEOUT: Final = 5 * SECOND  # Apache's cnxTimeout.
LEADER_DIAL_TIMEOUT: Final = 2 * SECOND  # Allows for one lost SYN, which TCP sends again after 1 s.
"""The timeouts for connecting to an election port, and to the leader."""
HANDSHAKE_TIMEOUT: Final = 5 * SECOND  # As long as connecting may take.
"""The timeout for the initial message and the login, and for the rest of a partly received notification."""
LOGIN_GRACE: Final = 1 * SECOND  # Far above a round trip, and below HANDSHAKE_TIMEOUT.
"""If SASL is optional, a peer that has not started to log in after this time is assumed not to use SASL."""
SIMULTANEOUS_DIAL_WINDOW: Final = 2 * SECOND  # Exceeds ELECTION_REDIAL_MAX.
"""Two members may dial each other at once, so a link younger than this is not replaced when the smaller sid dials."""
REDIAL_MIN: Final = 20 * MILLISECOND  # A tenth of FINALIZE_WAIT, so that a refused dial hardly delays an election.
ELECTION_REDIAL_MAX: Final = 1 * SECOND  # Below RESEND_MAX, so that each resend can find a new link.
LEADER_REDIAL_MAX: Final = 500 * MILLISECOND  # Far below the usual initLimit of ten 2 s ticks.
"""The range of the pause before an election port or the leader is dialled again. It doubles with each failure."""
BIND_RETRY_INTERVAL: Final = 1 * SECOND  # The pause in Apache's QuorumCnxManager.
"""The interval at which an unavailable address is tried again."""
