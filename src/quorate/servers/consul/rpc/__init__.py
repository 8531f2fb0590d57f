"""The requests between agents and servers, which take the place of Consul's gossip and RPC.

``protocol`` defines them, ``transport`` carries them, and ``authentication`` checks the gossip key. ``member``
describes an agent, and ``agent_membership`` is the servers' record of all agents. ``consul.agent`` sends the requests,
and ``consul.endpoints.members`` handles them.
"""
