"""The configuration of ``quorate consul agent``: Consul's flags and its HCL and JSON files."""

from quorate.consul.config.model import AgentConfig

__all__ = ["AgentConfig"]
