"""Consul's agent, HTTP API and DNS interface, on top of ``quorate.servers.kv`` and ``quorate.servers.registry``.

``agent``
    what runs on every host: its services and checks, and its link to the servers;
``server``
    what turns servers into one cluster: discovery, membership and autopilot;
``api``, ``endpoints``, ``dns``
    a server's request handlers, with one module or package of ``endpoints`` per API path;
``rpc``
    the requests between agents and servers;
``catalog``, ``kv``
    Consul's view of the registry and of the store, which the endpoints share;
``config``, ``hcl``
    the flags and files of ``quorate consul agent``, and their language;
``acl``, ``http``, ``protocol``
    authorization, routing, parameters, JSON bodies, blocking queries and errors.

Source: Consul's API documentation and the behavior of Consul 1.8.7.
"""
