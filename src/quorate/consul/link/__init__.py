"""Everything between an agent and the servers. It takes the place of Consul's gossip and RPC.

``agent_link``
    the agent's side, which connects the next two groups;
``server_pool``, ``failover``, ``transport``
    heartbeats, the choice of a server, and requests with failover;
``syncer``, ``token_cache``
    anti-entropy, and the ACL tokens of local requests;
``server_endpoints``, ``membership``
    the servers' side;
``protocol``, ``authentication``, ``interfaces``
    the requests between the two, the gossip key, and what the agent provides.
"""
