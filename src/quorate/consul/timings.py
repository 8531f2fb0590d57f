"""The fixed timings between agents and servers.

A value is Consul's if its description says so. The others are our own, because heartbeats and Paxos replace Consul's
gossip and Raft (decision 39).
"""

from typing import Final

from quorate.common.time_units import MINUTE, SECOND

# Liveness of agents
HEARTBEAT_INTERVAL: Final = 2 * SECOND
SERF_TTL: Final = 8 * SECOND
"""An agent that has reached no server for this long is failed. Within it, an agent can try every server four times."""
HEDGE_DELAY: Final = 1 * SECOND
"""The time after which a heartbeat also goes to all other servers, so that one failed server cannot fail the agent."""
HEARTBEAT_TIMEOUT: Final = 4 * SECOND
"""Half of ``SERF_TTL``, so that a heartbeat that hangs is sent again in time."""
REBALANCE_INTERVAL: Final = 2 * MINUTE
"""An agent moves to another server after one to two times this long, so that a restarted server gets its share.

It is Consul's ``clientRPCMinReuseDuration``.
"""

# Anti-entropy
FULL_SYNC_INTERVAL: Final = 1 * MINUTE
"""A periodic full sync follows the previous one after one to two times this long. It is Consul's ``ae_interval``."""
SYNC_RETRY_INTERVAL: Final = 15 * SECOND
"""An item that the servers have refused is sent again after this time. It is Consul's ``retryFailIntv``."""

# Requests from agents to servers
WRITE_GRACE: Final = 8 * SECOND
"""The time that a write still waits for a former server. A server without a leader responds within 7 s."""
RESPONSE_TIMEOUT: Final = 1 * MINUTE
"""The limit for one connection that hangs while its server is healthy, on top of a blocking query's wait time."""
OWN_RESPONSE_TIMEOUT: Final = 20 * SECOND
"""The same limit for the agent's own requests. While a sync hangs, all later changes wait for it."""

# Membership of servers
ABORT_AFTER: Final = 10 * SECOND
"""The time that the founders have to store a proposal."""
ORPHANED_AFTER: Final = 20 * SECOND
"""The time after which no status of a replaced coordinator is still in flight, or counts as current."""
DEAD_AFTER: Final = (2 * SECOND, 10 * SECOND)
"""The silence after which autopilot removes a voter, for an even and an odd number of voters.

With an even number, the dead one only enlarges the quorum.
"""
