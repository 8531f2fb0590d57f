"""``/v1/status`` and ``/v1/agent/self``: the members, and what clients ask before they use a server."""

from typing import Any

from quorate.common.go_duration import format_duration
from quorate.consul.acl.resolver import Authorizer
from quorate.consul.http.responses import DATACENTER, VERSION
from quorate.consul.kv.backend import KvBackend
from quorate.consul.kv.settings import ConsulSettings


class StoreStatus:
    def __init__(self, backend: KvBackend, settings: ConsulSettings) -> None:
        self._backend = backend
        self._settings = settings

    def peers(self) -> list[str]:
        return sorted(member.get("peer", "") for member in self._backend.members().values())

    def leader(self) -> str:
        """The address of the first shard's leader, "" if there is none."""
        leader = self._backend.front.shards.services[0].leader
        return self._backend.members().get(f"node-{leader}", {}).get("peer", "")

    def describe_agent(self, authorizer: Authorizer) -> dict[str, Any]:
        """The address is the one that clients reach this member at: Vault takes it for its own machine's. Raises Refusal."""
        authorizer.require("agent", self._backend.agent)
        node, settings = self._backend.node, self._settings
        http = self._backend.members().get(node, {}).get("http", "")
        return {
            "Config": {
                "Datacenter": DATACENTER,
                "NodeName": node,
                "NodeID": "00000000-0000-0000-0000-000000000000",
                "Server": True,
                "Revision": "",
                "Version": VERSION,
                # Patroni asks for it when its TTL is refused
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
                "Tags": {"role": "consul", "dc": DATACENTER},
            },
            "Meta": {},
        }
