"""``/v1/status`` and ``/v1/agent/self``: the members, and what clients ask before they use a server."""

from quorate import __version__
from quorate.consul.http.parameters import go_duration
from quorate.consul.http.responses import DATACENTER, answer
from quorate.consul.kv.backend import Backend
from quorate.consul.kv.settings import ConsulSettings
from quorate.net.http.message import Request, Response


class StatusFamily:
    def __init__(self, backend: Backend, settings: ConsulSettings) -> None:
        self._backend = backend
        self._settings = settings

    def peers(self, request: Request, rest: str) -> Response:
        return answer(sorted(member.get("peer", "") for member in self._backend.members().values()))

    def leader(self, request: Request, rest: str) -> Response:
        """The address of the first shard's leader, "" if there is none."""
        leader = self._backend.front.shards.services[0].leader
        return answer(self._backend.members().get(f"node-{leader}", {}).get("peer", ""))

    def self(self, request: Request, rest: str) -> Response:
        """The address is the one that clients reach this member at: Vault takes it for its own machine's. Raises Refusal."""
        request.rights.need("agent", self._backend.agent)
        node, settings = self._backend.node, self._settings
        http = self._backend.members().get(node, {}).get("http", "")
        return answer(
            {
                "Config": {
                    "Datacenter": DATACENTER,
                    "NodeName": node,
                    "NodeID": "00000000-0000-0000-0000-000000000000",
                    "Server": True,
                    "Revision": "",
                    "Version": f"1.8.7+quorate{__version__}",
                    # Patroni asks for it when its TTL is refused
                    "SessionTTLMin": settings.session_ttl_min,
                },
                "DebugConfig": {
                    "SessionTTLMin": go_duration(settings.session_ttl_min),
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
        )
