"""The handlers of Consul's HTTP API, with one module or package per path below ``/v1/``.

``store_routes`` and ``registry_routes`` list the paths. ``members`` serves ``/v1/agent/members``, ``force-leave`` and
the requests of agents. ``/v1/operator`` is in ``consul.server.operator``, because only an agent's server has it.
"""
