"""The fixed timings of Sentinel. Those that ``SENTINEL DEBUG`` changes are in ``config.debug_parameters``.

A value is Redis Sentinel's if its description says so. The others are our own, because Redis Sentinel acts only on its
periodic timer, and Quorate acts on each reply (decision 17).
"""

from typing import Final

from quorate.common.time_units import MILLISECOND, MINUTE, SECOND

# Failure detection
DOWN_AFTER: Final = 30 * SECOND
FAILOVER_TIMEOUT: Final = 3 * MINUTE
"""Redis Sentinel's defaults of ``down-after-milliseconds`` and ``failover-timeout``."""
PING_PERIOD_MIN: Final = 25 * MILLISECOND
"""The shortest interval between PINGs, however small down-after-milliseconds is."""
INFO_PERIOD_FAST: Final = 1 * SECOND
"""The INFO period of a replica that has lost its master or whose master is failing, as in Redis Sentinel."""
LOADING_INFO_PERIOD: Final = 200 * MILLISECOND
"""The INFO period of a server that is still loading its data."""
RECONNECT_DELAY_MIN: Final = 20 * MILLISECOND
"""The first pause after a failed connection. It doubles with each failure."""
HELLO_RETRY_DELAY: Final = 200 * MILLISECOND
"""The delay before the next hello after one was lost or rejected, for example by a server that is loading its data."""
LINK_TIMEOUT_MIN: Final = 1 * SECOND
LINK_TIMEOUT_MAX: Final = 5 * SECOND
"""The range of the time for a connection or a reply, which is otherwise down-after-milliseconds."""
QUERY_INTERVAL_MIN: Final = 10 * MILLISECOND
"""The delay before the second round of is-master-down-by-addr queries. It doubles with each round."""
QUERY_INTERVAL_EAGER: Final = 100 * MILLISECOND
"""The longest interval while a failover may start at any moment."""
EAGER_FOR: Final = 10 * SECOND
"""The time after SDOWN for which that interval applies."""

# Elections
CANDIDATE_SLOT: Final = 40 * MILLISECOND
"""The delay between two candidates. It exceeds the duration of a vote (two saves in sequence), and grows on slow
disks.
"""
CANDIDATE_JITTER: Final = 5 * MILLISECOND
VOTE_TIMEOUT: Final = 1 * SECOND
"""The time for which a candidate waits for votes. If it expires, the election is lost."""
FORCED_VOTE_TIMEOUT: Final = 500 * MILLISECOND
"""The same time for SENTINEL FAILOVER, which may then continue without a majority, as in Redis Sentinel."""
VOTE_RETRY_MIN: Final = 20 * MILLISECOND
VOTE_RETRY_MAX: Final = 300 * MILLISECOND
"""The range of the delay before the next attempt after a lost election."""
VOTE_GRACE: Final = 1 * SECOND
"""The time for which a vote stays binding if its candidate is unreachable or reports no failover.

No server shows whether such a candidate still leads. The wait only makes a needless second failover rare. That there
is one leader per epoch follows from the saved votes, and the higher epoch wins.
"""
REQUEST_LIFETIME: Final = 15 * SECOND
"""The time after SENTINEL FAILOVER in which a lost election is repeated."""
RECHECK_INTERVAL: Final = 50 * MILLISECOND
"""The interval at which a candidate checks whether another sentinel's failover still blocks its own."""
SETTLING_PERIOD: Final = 10 * SECOND
"""The time after a switch in which this sentinel does not vote against a new master that it sees as healthy.

Redis Sentinel can consider the new master down, because it connects late and counts replies about the old master.
"""

# Failover
INFO_REFRESH_TIMEOUT: Final = 200 * MILLISECOND
"""The time that replicas have to report their offsets before one is selected."""
ANNOUNCE_WITHIN: Final = 50 * MILLISECOND
"""The longest time for which the announcement of a new master waits for the other replicas."""
MANUAL_PROMOTION_TIMEOUT: Final = 8 * SECOND
"""The time from the selection to the promotion in SENTINEL FAILOVER, during which the old master may refuse writes."""
FIRST_ATTEMPT_WINDOW: Final = 2 * SECOND
"""The time after ODOWN in which Redis Sentinel makes its first selection."""
FAILOVER_RETRY_FIRST: Final = 1 * SECOND
"""The delay before a failover is tried again. It doubles each time, up to twice ``failover-timeout``."""
SWITCH_WINDOW: Final = 1 * SECOND
"""A server that connects later than this after a switch did not take part in it.

This only decides how soon a server is repaired: the early repair still needs hellos in which a majority confirms the
master. For this long after its own promotion, the leader of a forced failover does without those hellos, because the
old master may be accepting writes that will be lost. It then relies on being the latest leader.
"""
FENCE_DURATION_MAX: Final = 3 * SECOND
"""The time within which a leader that has detached a server has finished or aborted."""
CONVERT_RETRY_FIRST: Final = 100 * MILLISECOND
"""The delay before a rejected demotion is repeated. It doubles each time, up to the info-period."""

# Switchover
PAUSE_MAX: Final = 5 * SECOND
"""The longest wait of writes for a lagging replica. Half of down-after-milliseconds applies if that is shorter."""
REPLY_TIMEOUT: Final = 2 * SECOND
"""The longest wait for one reply. It is also the shortest wait for a lagging replica before a failover is forced."""
RECONNECT_TIMEOUT: Final = 200 * MILLISECOND
"""The longest wait for a connection that closed during the handover."""
REPEAT_WINDOW: Final = 2 * SECOND
"""The time after a switch in which a request may repeat the last one. Redis Sentinel is still busy with that one."""
HELLO_PROPAGATION: Final = 5 * MILLISECOND
"""The delay before the old master's clients are closed. It has the purpose of ``RELEASE_DELAY``."""

# Strict mode, which Redis Sentinel lacks
ELECTION_TIMEOUT_MIN: Final = 100 * MILLISECOND
ELECTION_TIMEOUT_MAX: Final = 2 * SECOND
"""The range of the Paxos election timeout, which is otherwise two fifths of down-after-milliseconds."""
ABANDON_AFTER: Final = 10 * SECOND
"""The time without a leader after which a sentinel leaves its group for one that works."""
FOUNDING_TURN: Final = 1 * SECOND
"""The time for which a sentinel waits for each one with a lower id to found the group.

The wait ends as soon as a sentinel reports a group, and only avoids rival founders. A group agrees on nothing until it
has the required voters, and of two groups that are still forming, one gives way.
"""
FENCE_TIMEOUT: Final = 1 * SECOND
"""The time in which all replicas of the set must be fenced. If it expires, the failover is aborted."""
PASSWORD_TIMEOUT: Final = 100 * MILLISECOND
"""The time in which the remaining replicas can get a new password before the master closes all links."""
COMMIT_TIMEOUT: Final = 5 * SECOND
"""The time after which a leader whose commit is still pending lets another sentinel try."""
RECOVERY_TIMEOUT: Final = 10 * SECOND
RELEASE_DELAY: Final = 10 * MILLISECOND
"""The time for hellos to spread before the old master's clients are closed.

Safety does not depend on it: the old master is already a replica, and rejects writes. A client that gets the old
address from a slow sentinel has to try again. Waiting for each sentinel's confirmation would instead keep all clients
paused while one sentinel is unreachable.
"""
RESIGN_AFTER: Final = 5 * SECOND
"""A leader that has lacked a server that it needs for this long beyond down-after-milliseconds lets another one try."""
OVERRULE_AFTER: Final = 1200 * MILLISECOND
"""The time for which the other sentinels must have lost a master that the leader reaches. It exceeds two of their
polls, so that their notes also cover the replicas."""
RECONNECT_TIME: Final = 4 * SECOND
"""The time in which sentinels that reach a replica again can also reconnect to the master, if a partition has ended."""
SURVEY_TIMEOUT: Final = 1 * SECOND
"""The longest time for which a new leader looks for other groups before it claims a server that has no epoch.

The wait ends as soon as every server has replied. Safety does not depend on it, because a claim makes no server a
master: ``Leader._set_up`` decides that from the servers' replies. A claim that comes too early can only lock another
group out of that server.
"""
STALL_MIN: Final = 1 * SECOND
"""The shortest time without progress after which a replica has stalled. It is otherwise down-after-milliseconds.

A wrong suspicion loses no write, because a replica leaves the in-sync set only by a commit.
"""
