"""The parts that turn ``quorate consul agent -server`` processes into one cluster.

``multiplexer`` carries all traffic between servers on one port. ``discovery`` finds the other servers and polls their
status. ``server_membership`` forms or joins a cluster, and keeps the durable ``state``. ``autopilot`` adds and removes
servers. ``quorate.node.consul.server`` connects them with the key-value store and the registry.
"""
