"""Consul's view of the registry, which ``/v1/catalog``, ``/v1/health``, ``/v1/agent`` and DNS share.

``definitions``, ``register_request``, ``json``
    conversion between Consul's JSON and the registry's records;
``filters``, ``selectors``, ``query_params``, ``listing``
    filtering of responses by ``?filter=``, other parameters and ACLs;
``backend``, ``blocking_queries``, ``topics``, ``response_cache``
    ID lookup, reads and writes, and caching.

Source: the behavior of Consul 1.8.7, and the requests of newer clients.
"""
