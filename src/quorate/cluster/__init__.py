"""A local cluster of all services (``quorate up``): its supervisor, data directory and status probes.

A *service* is a kind of server, such as Kafka or ZooKeeper. A *member* is one server of a service, such as ``kafka/1``.
The *supervisor* is the process that starts the members, restarts them when they die, and injects faults on request. To
see how a cluster is started, read ``cluster.description`` first.

``verdict`` combines the members' health reports for ``quorate status`` and the console. ``ownership`` decides which
data folders a command may trust, and ``services.seats`` refuses a start that contradicts the members' stored data.
"""

from quorate import builds as builds  # This selects the compiled code, so it precedes the imports of the servers.
