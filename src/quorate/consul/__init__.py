"""Consul's HTTP API and DNS interface, on top of the key-value store (``quorate.kv``) and ``quorate.registry``.

``api``
    builds one router from ``store_endpoints``, ``registry_endpoints`` or both;
``kv``, ``session``
    ``/v1/kv``, ``/v1/txn`` and ``/v1/session``, which the store serves;
``agent``, ``catalog``, ``query``, ``dns``
    services, health checks, events, prepared queries and DNS, which the registry serves;
``acl``, ``acl_api``
    authorization, and the ``/v1/acl`` endpoints;
``config``, ``hcl``
    the flags and files of ``quorate consul agent``, and their language;
``http``, ``errors``
    routing, parameters, JSON bodies, blocking queries and errors.

Source: Consul's API documentation and the behavior of Consul 1.8.7.
"""
