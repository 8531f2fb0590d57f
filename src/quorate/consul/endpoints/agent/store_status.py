"""The key-value store's agent and cluster status, which clients check before they use a server."""

from typing import Any

from quorate.common.go_duration import format_duration
from quorate.consul.http.responses import VERSION
from quorate.consul.kv.backend import KvBackend
from quorate.consul.kv.settings import ConsulSettings
from quorate.net.http.message import Request


class StoreStatus:
    """The status of the cluster behind the API."""

    def __init__(self, backend: KvBackend, settings: ConsulSettings) -> None:
        self._backend = backend
        self._settings = settings

    def peers(self) -> list[str]:
        """Return the members' peer addresses."""
        return sorted(member.get("peer", "") for member in self._backend.members().values())

    def servers(self) -> dict[str, str]:
        """Return the members' peer addresses by name."""
        return {name: member.get("peer", "") for name, member in self._backend.members().items()}

    def describe_agent(self, request: Request) -> dict[str, Any]:
        """Return the body of ``/v1/agent/self``. Raises HttpError.

        ``Member.Addr`` is the address at which clients reach this member. Vault uses it as its own host's address.
        """
        request.authorizer.require("agent", self._backend.node)
        node, settings = self._backend.node, self._settings
        http = self._backend.members().get(node, {}).get("http", "")
        return {
            "Config": {
                "Datacenter": self._backend.datacenter,
                "NodeName": node,
                "NodeID": "00000000-0000-0000-0000-000000000000",
                "Server": True,
                "Revision": "",
                "Version": VERSION,
                # Patroni reads this when its TTL is rejected.
                "SessionTTLMin": settings.session_ttl_min,
            },
            "DebugConfig": {
                "SessionTTLMin": format_duration(settings.session_ttl_min),
                "KVMaxValueSize": settings.kv_max_value_size,
                "TxnMaxReqLen": settings.txn_max_req_len,
            },
            "Member": {
                "Name": node,
                "Addr": http.rpartition(":")[0].strip("[]"),
                "Status": 1,
                "Tags": {"role": "consul", "dc": self._backend.datacenter},
            },
            "Meta": {},
        }
