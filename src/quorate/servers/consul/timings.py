"""The fixed timings of Consul's API, and of the requests between agents and servers.

The comment after a value names its source in Consul, or gives the reason for our own choice. We need our own values
because heartbeats and Paxos replace Consul's gossip and Raft.
"""

from typing import Final

from quorate.common.time_units import DAY, MINUTE, SECOND

# Liveness of agents
HEARTBEAT_INTERVAL: Final = 2 * SECOND  # Balances the servers' load per agent against the time to detect a failure.
SERF_TTL: Final = 8 * SECOND  # Four heartbeats, so that an agent can try every server four times.
"""An agent that has reached no server for this long counts as failed."""
HEDGE_DELAY: Final = 1 * SECOND  # Half of HEARTBEAT_INTERVAL.
"""The time after which a heartbeat also goes to all other servers.

Otherwise, the failure of one server could make a healthy agent count as failed.
"""
HEARTBEAT_TIMEOUT: Final = 4 * SECOND  # Half of SERF_TTL, so that a heartbeat that hangs is sent again in time.
REBALANCE_INTERVAL: Final = 2 * MINUTE  # Consul's clientRPCMinReuseDuration.
"""An agent moves to another server after one to two times this long.

This gives a restarted server its share of the agents.
"""
RECONNECT_TIMEOUT: Final = 3 * DAY  # Consul's reconnect_timeout.
"""The default time for which a failed agent's node stays in the catalog."""
TOMBSTONE_RETENTION: Final = 1 * DAY  # Serf's TombstoneTimeout, for which an agent that has left stays listed.
REAP_INTERVAL: Final = 15 * SECOND  # Serf's ReapInterval.

# Anti-entropy
FULL_SYNC_INTERVAL: Final = 1 * MINUTE  # Consul's ae_interval.
"""A periodic full sync follows the previous one after one to two times this long."""
SYNC_RETRY_INTERVAL: Final = 15 * SECOND  # Consul's retryFailIntv.
"""An item that the servers have refused is sent again after this time."""

# Requests from agents to servers
WRITE_GRACE: Final = 8 * SECOND  # Exceeds the 7 s within which a server without a leader responds.
"""How long a write still waits for its response after the agent has switched to another server."""
RESPONSE_TIMEOUT: Final = 1 * MINUTE  # Far above any wait of a healthy server, so that no slow request is cut off.
"""The limit for one connection that hangs while its server is healthy, on top of a blocking query's wait time."""
OWN_RESPONSE_TIMEOUT: Final = 20 * SECOND  # Exceeds a server's waits for a leader (7 s) and its response (10 s).
"""The same limit for the agent's own requests. While a sync hangs, all later changes wait for it."""
HANDSHAKE_TIMEOUT: Final = 10 * SECOND  # Generous, because it only frees the connection of a silent peer.

# Membership of servers
STATUS_INTERVAL: Final = 1 * SECOND  # Half of the shorter DEAD_AFTER. Each server polls all others.
STATUS_TIMEOUT: Final = 3 * SECOND  # Allows for one lost SYN, and stays far below ABORT_AFTER.
FORGET_AFTER: Final = 30 * SECOND  # Exceeds ORPHANED_AFTER.
"""A server that is not a voter is forgotten after this time without a response."""
JOIN_INTERVAL: Final = 30 * SECOND  # Consul's retry_interval.
"""The interval between requests to a join address while the server is healthy."""
ABORT_AFTER: Final = 10 * SECOND  # Twice the 5 s for which a status counts as current.
"""The time within which the first servers of a new cluster must store the proposal to create it."""
ORPHANED_AFTER: Final = 20 * SECOND  # Far above STATUS_TIMEOUT plus the 5 s for which a status is current.
"""The time after which no status of a replaced coordinator is still in flight, or counts as current."""
DEAD_AFTER: Final = (2 * SECOND, 10 * SECOND)  # Two and ten polls.
"""How long a voter may be silent before autopilot removes it, for an even and for an odd number of voters.

The time is shorter for an even number, because the dead voter then only enlarges the quorum.
"""

# The API
WAIT_DEFAULT: Final = 5 * MINUTE  # Consul's default_query_time.
WAIT_MAX: Final = 10 * MINUTE  # Consul's max_query_time.
SESSION_TTL_MIN: Final = 10 * SECOND  # Consul's session_ttl_min.
SESSION_TTL_MAX: Final = 1 * DAY  # Consul's SessionTTLMax.
TOKEN_TTL_MIN: Final = 1 * MINUTE  # Consul's ACLTokenMinExpirationTTL.
TOKEN_TTL_MAX: Final = 1 * DAY  # Consul's ACLTokenMaxExpirationTTL.
CHECK_INTERVAL_MIN: Final = 1 * SECOND  # Consul's checks.MinInterval.
REMOVE_AFTER_MIN: Final = 1 * MINUTE  # Consul's check_deregister_interval_min.
