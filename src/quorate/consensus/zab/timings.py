"""The fixed timings of Zab. Pings and the limits on synchronization follow ``tickTime`` in ``zoo.cfg``.

A value is Apache ZooKeeper's if its description says so, and otherwise our own.
"""

from typing import Final

from quorate.common.time_units import MILLISECOND, SECOND

# Elections
FINALIZE_WAIT: Final = 200 * MILLISECOND
"""The longest wait for a better vote after a quorum agrees. It is Apache's ``finalizeWait`` (see decision 3)."""
RESEND_MIN: Final = 200 * MILLISECOND
"""The first interval at which a vote is sent again. It is Apache's ``minNotificationInterval``."""
RESEND_MAX: Final = 2 * SECOND
"""The longest such interval. Apache's ``maxNotificationInterval`` is a minute, so a lost vote can cost that long."""
PROMPT_INTERVAL: Final = 10 * SECOND
"""The interval at which a member prompts the other voters while it waits for a member, or has no weight."""
SILENCE_MAX: Final = 3 * SECOND
"""The time for which LOOKING votes may go unanswered. It must exceed ``RESEND_MAX``."""

# Connections
ELECTION_DIAL_TIMEOUT: Final = 5 * SECOND
"""The timeout for connecting to an election port. It is the default of Apache's ``cnxTimeout``."""
LEADER_DIAL_TIMEOUT: Final = 2 * SECOND
HANDSHAKE_TIMEOUT: Final = 5 * SECOND
"""The timeout for the initial message and the login, and for the rest of a partly received notification."""
LOGIN_GRACE: Final = 1 * SECOND
"""If SASL is optional, a peer that has not started to log in after this time is assumed not to use SASL."""
SIMULTANEOUS_DIAL_WINDOW: Final = 2 * SECOND
"""Two members may dial each other at once, so a link younger than this is not replaced when the smaller sid dials."""
REDIAL_MIN: Final = 20 * MILLISECOND
ELECTION_REDIAL_MAX: Final = 1 * SECOND
LEADER_REDIAL_MAX: Final = 500 * MILLISECOND
"""The range of the pause before an election port or the leader is dialled again. It doubles with each failure."""
BIND_RETRY_INTERVAL: Final = 1 * SECOND
"""The interval at which an unavailable address is tried again, as in Apache's QuorumCnxManager."""
