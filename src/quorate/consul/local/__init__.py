"""The local agent: one host's services and checks, which it stores, runs and serves itself.

``agent``
    connects the parts below to the link and to the HTTP API, which ``http_filter`` restricts;
``state``, ``journal``, ``takeover``
    the registrations in memory, in ``data_dir``, and in Consul's own files;
``health``, ``aliases``
    run the checks;
``definitions``, ``reload``, ``tokens``, ``debug_config``
    the parts of the configuration that the agent applies, changes and shows.

``quorate.node.consul_agent`` makes a process of them.
"""
