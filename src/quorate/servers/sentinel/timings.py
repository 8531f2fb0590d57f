"""The fixed timings of Sentinel. Those that ``SENTINEL DEBUG`` changes are in ``config.debug_parameters``.

The comment after a value names its source in Redis Sentinel, or gives the reason for our own choice. Quorate needs
timings of its own because it acts on each reply, whereas Redis Sentinel acts only on its 100 ms timer.

A *switch* is the moment at which a sentinel adopts a new master (``+switch-master``). A *repair* reconfigures a server
that has the wrong role or the wrong master.
"""

from typing import Final

from quorate.common.time_units import MILLISECOND, MINUTE, SECOND

# Failure detection
DOWN_AFTER: Final = 30 * SECOND  # Redis Sentinel's default of down-after-milliseconds.
FAILOVER_TIMEOUT: Final = 3 * MINUTE  # Redis Sentinel's default of failover-timeout.
PING_PERIOD_MIN: Final = 25 * MILLISECOND  # Bounds the load at 40 PINGs per second on each link.
"""The shortest interval between PINGs, however small down-after-milliseconds is."""
INFO_PERIOD_FAST: Final = 1 * SECOND  # As in Redis Sentinel.
"""The INFO period of a replica that has lost its master or whose master is failing."""
LOADING_INFO_PERIOD: Final = 200 * MILLISECOND  # Below INFO_PERIOD_FAST, because a repair waits until loading ends.
"""The INFO period of a server that is still loading its data."""
RECONNECT_DELAY_MIN: Final = 20 * MILLISECOND  # Below PING_PERIOD_MIN, so that one closed link causes no SDOWN.
"""The first pause after a failed connection. It doubles with each failure."""
HELLO_RETRY_DELAY: Final = 200 * MILLISECOND  # A tenth of publish-period.
"""The delay before the next hello after one was lost or rejected, for example by a server that is loading its data."""
LINK_TIMEOUT_MIN: Final = 1 * SECOND  # Far above a round trip, so that a short stall closes no link.
LINK_TIMEOUT_MAX: Final = 5 * SECOND  # Far below DOWN_AFTER, so that a new connection is tried before SDOWN.
"""The timeout for a connection or a reply is down-after-milliseconds, limited to this range."""
QUERY_INTERVAL_MIN: Final = 10 * MILLISECOND  # Short, because sentinels reach SDOWN at almost the same time.
"""The delay before the second round of is-master-down-by-addr queries. It doubles with each round."""
QUERY_INTERVAL_EAGER: Final = 100 * MILLISECOND  # One tick of Redis Sentinel's timer.
"""The longest interval between those queries while a failover may start at any moment."""
EAGER_FOR: Final = 10 * SECOND  # Ten ask-periods. An outage that lasts longer should cause no extra load.
"""The time after SDOWN for which ``QUERY_INTERVAL_EAGER`` applies."""
TILT_CHECK_INTERVAL: Final = 100 * MILLISECOND  # One tick of Redis Sentinel's timer.
REPORT_INTERVAL: Final = 1 * MINUTE  # Keeps a lasting problem from filling the log.
"""The time before the same problem is reported again."""

# Elections
CANDIDATE_SLOT: Final = 40 * MILLISECOND  # Longer than a vote, which needs two state file writes in sequence.
"""The delay between the times at which two successive candidates start their elections. It grows on slow disks."""
CANDIDATE_JITTER: Final = 5 * MILLISECOND  # Far below CANDIDATE_SLOT, so that the order of candidates holds.
VOTE_TIMEOUT: Final = 1 * SECOND  # Far longer than a vote takes, and a tenth of Redis Sentinel's election-timeout.
"""The time for which a candidate waits for votes. If it expires, the election is lost."""
FORCED_VOTE_TIMEOUT: Final = 500 * MILLISECOND  # Below VOTE_TIMEOUT, because an operator is waiting.
"""The vote timeout of SENTINEL FAILOVER, which may then continue without a majority, as in Redis Sentinel."""
VOTE_RETRY_MIN: Final = 20 * MILLISECOND  # Below CANDIDATE_SLOT, so that a retry can follow at once.
VOTE_RETRY_MAX: Final = 300 * MILLISECOND  # Several slots, so that two retries rarely collide.
"""The range of the delay before the next attempt after a lost election."""
VOTE_GRACE: Final = 1 * SECOND  # As long as VOTE_TIMEOUT, for which the candidate may still collect votes.
"""The time for which a vote stays binding if its candidate is unreachable or reports no failover.

The Redis servers do not show whether such a candidate is still leading a failover. The wait only makes a needless
second failover rare. Safety does not depend on it: the saved votes allow only one leader per epoch, and the higher
epoch wins.
"""
REQUEST_LIFETIME: Final = 15 * SECOND  # Exceeds Redis Sentinel's election-timeout (10 s).
"""The time after SENTINEL FAILOVER in which a lost election is repeated."""
RECHECK_INTERVAL: Final = 50 * MILLISECOND  # Half a tick of Redis Sentinel's timer.
"""The interval at which a candidate checks whether another sentinel's failover still blocks its own."""
SETTLING_PERIOD: Final = 10 * SECOND  # Exceeds the five ask-periods for which Redis Sentinel keeps a reply.
"""The time after a switch in which this sentinel does not vote against a new master that it sees as healthy.

Redis Sentinel can consider the new master down, because that sentinel connects to the new master late and still counts
replies about the old master.
"""

# Failover
INFO_REFRESH_TIMEOUT: Final = 200 * MILLISECOND  # Far above a round trip. A silent replica causes this delay.
"""The longest wait for the replicas' offsets before a replica is selected for promotion."""
ANNOUNCE_WITHIN: Final = 50 * MILLISECOND  # Several round trips. A silent replica causes this delay.
"""The longest time for which the announcement of a new master waits for the other replicas."""
MANUAL_PROMOTION_TIMEOUT: Final = 8 * SECOND  # Exceeds PAUSE_MAX and REPLY_TIMEOUT together.
"""The time from the selection to the promotion in SENTINEL FAILOVER, during which the old master may refuse writes."""
FIRST_ATTEMPT_WINDOW: Final = 2 * SECOND  # Two ask-periods, in which Redis Sentinel collects its votes.
"""The time after ODOWN within which Redis Sentinel makes its first attempt to select a replica to promote."""
FAILOVER_RETRY_FIRST: Final = 1 * SECOND  # One INFO_PERIOD_FAST, after which the replicas have reported again.
"""The delay before a failover is tried again. It doubles each time, up to twice ``failover-timeout``."""
SWITCH_WINDOW: Final = 1 * SECOND  # The default ping-period, within which a running server is reconnected.
"""If a server connects more than this long after a switch, it is considered to have missed the switch.

This only decides how soon a server is repaired: the early repair still needs hellos in which a majority confirms the
master. The leader of a forced failover is an exception. For this long after the promotion, it repairs the old master
without those hellos, because the old master may be accepting writes that will be lost. The sentinel then relies on
being the latest leader.
"""
FENCE_DURATION_MAX: Final = 3 * SECOND  # Exceeds the REPLY_TIMEOUT of the failover leader's next step.
"""After a leader has detached a server, it finishes or aborts its failover within this time."""
CONVERT_RETRY_FIRST: Final = 100 * MILLISECOND  # One tick of Redis Sentinel's timer.
"""The delay before a rejected demotion is repeated. It doubles each time, up to the info-period."""

# Switchover
PAUSE_MAX: Final = 5 * SECOND  # Far below DOWN_AFTER, so that a paused master is not considered down.
"""The longest time for which writes are paused while a replica catches up.

Half of down-after-milliseconds applies if that is shorter.
"""
CATCH_UP_POLL: Final = 2 * MILLISECOND  # Very short, because writes are paused until the replica has caught up.
REPLY_TIMEOUT: Final = 2 * SECOND  # Far above a round trip, and below PAUSE_MAX.
"""The longest wait for one reply. It is also the shortest wait for a lagging replica before a failover is forced."""
RECONNECT_TIMEOUT: Final = 200 * MILLISECOND  # Three attempts, starting from RECONNECT_DELAY_MIN.
"""The longest wait to reconnect to a server whose connection closed during the handover."""
REPEAT_WINDOW: Final = 2 * SECOND  # The two INFO periods in which Redis Sentinel follows its failover.
"""The time after a switch in which a failover request may be a duplicate of the previous request.

Redis Sentinel would still be busy with the previous request during this time.
"""
HELLO_PROPAGATION: Final = 5 * MILLISECOND  # Several round trips within one data center.
"""The delay before the old master's clients are closed. It lets hellos spread, as ``RELEASE_DELAY`` does."""

# Strict mode, which Redis Sentinel lacks
ELECTION_TIMEOUT_MIN: Final = 100 * MILLISECOND  # Exceeds the duration of a vote, as CANDIDATE_SLOT does.
ELECTION_TIMEOUT_MAX: Final = 2 * SECOND  # Far below ABANDON_AFTER.
"""The Paxos election timeout is two fifths of down-after-milliseconds, limited to this range."""
GROUP_POLL_PERIOD: Final = 500 * MILLISECOND  # Half of FOUNDING_TURN, so that a new group is seen within a turn.
ABANDON_AFTER: Final = 10 * SECOND  # Five of the longest election timeouts.
"""The time without a leader after which a sentinel leaves its group for one that works."""
FOUNDING_TURN: Final = 1 * SECOND  # Two of the polls in which sentinels report their groups.
"""The time that each sentinel gets to create the Paxos group.

Before a sentinel creates the group, it waits this time multiplied by the number of reachable sentinels with a lower id.

The wait ends as soon as a sentinel reports a group. Its only purpose is to keep two sentinels from creating separate
groups. A group agrees on nothing until it has the required voters. If two groups are still forming, one of them gives
way.
"""
POLL_FAST: Final = 5 * MILLISECOND  # Very short, because writes are waiting.
"""The INFO period during a failover, and for ``POLL_FAST_FOR`` after a server has closed its connection."""
POLL_FAST_FOR: Final = 50 * MILLISECOND  # Ten fast polls.
POLL_MIN: Final = 25 * MILLISECOND  # Like PING_PERIOD_MIN.
POLL_MAX: Final = 1 * SECOND  # Like INFO_PERIOD_FAST.
"""At other times, the INFO period is a quarter of down-after-milliseconds, limited to this range."""
FENCE_TIMEOUT: Final = 1 * SECOND  # Far above the round trip that a fence takes.
"""The time in which all replicas of the in-sync set must be fenced. If it expires, the failover is aborted."""
PASSWORD_TIMEOUT: Final = 100 * MILLISECOND  # Several round trips. A silent replica causes this delay.
"""The time in which the remaining replicas can get a new password before the master closes all links."""
COMMIT_TIMEOUT: Final = 5 * SECOND  # Exceeds two of the longest election timeouts.
"""The time after which a leader whose commit is still pending lets another sentinel try."""
RECOVERY_TIMEOUT: Final = 10 * SECOND  # Exceeds FENCE_TIMEOUT and COMMIT_TIMEOUT together.
RELEASE_DELAY: Final = 10 * MILLISECOND  # Several round trips within one data center.
"""The time for hellos to spread before the old master's clients are closed.

Safety does not depend on it: the old master is already a replica, and rejects writes. A client that gets the old
address from a slow sentinel has to try again. Waiting for each sentinel's confirmation would instead keep all clients
paused while one sentinel is unreachable.
"""
RESIGN_AFTER: Final = 5 * SECOND  # As long as LINK_TIMEOUT_MAX, so that one more connection is tried.
"""A leader resigns if a server that it needs has been silent for down-after-milliseconds plus this time."""
OVERRULE_AFTER: Final = 1200 * MILLISECOND  # Exceeds two group polls, in which followers also report on the replicas.
"""If a quorum sees the master as down for this long, the leader may fail over even if it can reach the master."""
RECONNECT_TIME: Final = 4 * SECOND  # Several ping-periods, which bound the pause between two attempts.
"""The time that sentinels get to reconnect to the master after they can reach a replica again.

If a partition has ended, they reach the master within this time too.
"""
SURVEY_TIMEOUT: Final = 1 * SECOND  # Far above the round trip in which a running server replies.
"""The longest time for which a new leader looks for other groups before it claims a server that has no epoch.

A leader must *claim* a server before it may reconfigure that server (``monitor.strict.session``). The wait ends as soon
as every server has replied. Safety does not depend on it, because a claim makes no server a master: ``Leader._set_up``
decides that from the servers' replies. A claim that comes too early can only lock another group out of that server.
"""
STALL_MIN: Final = 1 * SECOND  # The interval at which a Redis replica acknowledges its offset by itself.
"""A replica has stalled if it makes no progress for down-after-milliseconds, or for this time if that is longer.

Wrongly considering a replica stalled loses no write, because the replica stays in the in-sync set until its removal is
committed.
"""
