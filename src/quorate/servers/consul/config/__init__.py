"""The configuration of ``quorate consul agent``: Consul's flags and its HCL and JSON files.

``flags`` and ``sources`` read the command line and the files, and merge them in Consul's order. ``keys`` has the type
and the policy of every key. ``builder`` resolves the result into the ``AgentConfig`` of ``model``, with ``addresses``,
``sockaddr`` and ``definitions``.
"""

from quorate.servers.consul.config.builder import load
from quorate.servers.consul.config.model import AgentConfig

__all__ = ["AgentConfig", "load"]
