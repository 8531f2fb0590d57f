"""The agent on every host: its services and checks, which it stores, runs and serves, and its link to the servers.

``agent``
    connects the parts below to the HTTP API, which ``http_filter`` restricts;
``endpoints``
    serve the services and checks under ``/v1/agent``;
``state``, ``journal``, ``takeover``
    the registrations in memory, in ``data_dir``, and in Consul's own files;
``health``, ``aliases``, ``watches``
    run the checks and watches;
``definitions``, ``reload``, ``tokens``, ``debug_config``
    the parts of the configuration that the agent applies, changes and shows;
``agent_link``
    connects the agent with the five modules below;
``server_pool``, ``failover``
    heartbeats, the choice of a server, and requests with failover;
``syncer``, ``token_cache``, ``cached_reads``
    anti-entropy, and the agent's copies of tokens and results.

``quorate.node.consul`` assembles these parts into a process.
"""
