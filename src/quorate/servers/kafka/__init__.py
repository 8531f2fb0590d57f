"""Apache Kafka's brokers and controllers: replicated partitioned logs for unmodified Kafka clients.

Requests enter at ``network.socket_server``. ``network.dispatch`` selects the handler from ``apis`` or ``coordinator``,
and ``apis.authorization.rules`` has the permissions of each API. Requests to a controller are handled by
``quorum.listener`` and ``controller.service``.

``replication`` has the broker's replicas, and ``log`` stores their records. ``coordinator`` has the groups and the
transactions. ``metadata.image`` is the cluster's metadata, which the controllers keep in one Multi-Paxos group
(``quorum``). ``quorate.node.kafka.process`` starts a broker, a controller or both.
"""
