"""The simulation of Consul agents and their servers.

On every host, applications register services and checks, compete for a lock, write keys and run blocking queries. All
member faults except ``clock`` apply. Hosts also die, leave, or are cut off from their servers, and the servers fail one
by one or together. The invariants are:

- A restarted agent has every acknowledged registration and deregistration.
- The catalog never returns to an older state of an agent, and no agent changes another node.
- A node does not fail within 8 s of an acknowledged heartbeat, or while its agent reaches two healthy servers. It is
  marked as failed once its agent has been silent for 9 s, provided that the servers are healthy.
- A session ends when it is destroyed or its node fails, and never otherwise. A lock has one holder.
- A forwarded write is applied at most once, and exactly once if it was acknowledged.
- After the faults, each server's catalog equals each agent's state, and every blocking query has returned.

There are no ACLs and no TLS. The list of servers is fixed, and only TTL checks run.
"""
