"""An agent as a member of its cluster."""

from typing import Any, NamedTuple

from quorate.servers.consul.http.responses import VERSION

ALIVE, LEFT, FAILED = 1, 3, 4
"""Serf's numbers for the status of a member."""


class AgentMember(NamedTuple):
    """The identity of an agent. ``address`` is its IP address, and ``port`` its agent port."""

    name: str
    id: str
    address: str
    port: int
    server: bool

    def json(self, datacenter: str, status: int, acls: bool) -> dict[str, Any]:
        """Return the entry of ``/v1/agent/members``."""
        role = "consul" if self.server else "node"
        tags = {"acls": str(int(acls)), "build": f"{VERSION}:", "dc": datacenter, "id": self.id, "role": role}
        return {
            "Name": self.name,
            "Addr": self.address,
            "Port": self.port,
            "Tags": tags | {"segment": "", "vsn": "2", "vsn_max": "3", "vsn_min": "2"},
            "Status": status,
            "ProtocolMin": 1,
            "ProtocolMax": 5,
            "ProtocolCur": 2,
            "DelegateMin": 2,
            "DelegateMax": 5,
            "DelegateCur": 4,
        }
