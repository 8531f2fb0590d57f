"""Everything between an agent and the servers. It takes the place of Consul's gossip and RPC.

An agent's process creates one ``agent_link.AgentLink``, which connects the agent's side::

    link = AgentLink(env, config, state, changed_servers, exit)   # state: an ``interfaces.SyncSource``
    link.start(saved_servers)       # a client; a server calls link.start_local(its router) instead
    link.forward(request)           # for every request that the agent does not serve itself
    link.endpoints()                # /v1/agent/members, join, leave and force-leave
    link.access                     # the AclResolver for the agent's Router, which link.access.guard(router) wraps
    link.syncer.flush(callback)     # after a registration, so that the next read of the catalog shows it
    link.leave(callback), link.stop()

A server serves ``server_endpoints.AgentEndpoints``, on a port that ``authentication.with_key`` protects.
"""
