"""The handlers of Consul's HTTP API, with one module or package per path below ``/v1/``.

``store_routes`` and ``registry_routes`` list the paths. ``members`` serves ``force-leave`` and the requests of
agents. ``/v1/status`` and ``/v1/operator`` are in ``consul.server.operator``, and ``/v1/agent`` is in ``consul.agent``.
"""
