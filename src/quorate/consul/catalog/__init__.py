"""Consul's HTTP API for services: ``/v1/agent``, ``/v1/catalog``, ``/v1/health``, ``/v1/event`` and what else clients ask of a registry.

``consul.registry_endpoints``
    all of it, for ``quorate.consul.http.router``;
``agent``, ``consul.agent.checks``, ``catalog_endpoints``, ``health_endpoints``, ``consul.agent.events``, ``consul.agent.registry_status``
    the families of endpoints;
``definitions``, ``json``
    JSON to records, and records to JSON;
``filters``, ``selectors``, ``regex``
    the language of ``?filter=``;
``backend``
    reads that wait, and what an id means.

Consul has an agent on every host, and each registers its own services. Here all members together are one agent: any of them takes any call below
``/v1/agent``. What an agent knows by itself, the host that its services run on, is taken from the client's address.

Source: the behaviour of Consul 1.8.7, and what newer clients send.
"""
