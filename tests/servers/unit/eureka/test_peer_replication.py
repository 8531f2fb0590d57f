"""What the members send to a Eureka server. The cluster is simulated."""

import json

from tests.support.virtual_servers import VirtualServers

from lab.simulation.registry.instances import register
from quorate.common.net.http.message import Request, Response
from quorate.common.net.http.server import HttpServer
from quorate.servers.consul.catalog.backend import CatalogBackend
from quorate.servers.consul.kv.backend import KvBackend
from quorate.servers.eureka.applications import Applications
from quorate.servers.eureka.leases import Leases
from quorate.servers.eureka.peers import Peers
from quorate.servers.eureka.settings import Peer
from quorate.servers.registry.state.records import Instance

PORT = 8761


class Mixed(VirtualServers):
    """Member 1 replicates to a Eureka server on the host of member 3, which notes the ``actions`` that it receives."""

    def __init__(self) -> None:
        self.actions: list[str] = []
        super().__init__()

    def _catalog(self, sid: int, store: KvBackend) -> CatalogBackend:
        backend, env = super()._catalog(sid, store), store.env
        if sid == 1:
            applications = Applications(env, backend.catalog, backend.backlog)
            peer = Peer(self.world.machines[3].address, PORT, "/eureka/", "")
            Peers(env, backend.registry, applications, Leases(env, backend.registry, applications), [peer])
        elif sid == 3:
            env.listen("", PORT, HttpServer(env, self._respond).accept)
        return backend

    def _respond(self, request: Request) -> Response:
        if request.method == "POST":
            self.actions += [item["action"] for item in json.loads(request.body)["replicationList"]]
        return Response(200, b'{"applications": {"application": []}, "responseList": []}')


def test_a_member_that_restarts_does_not_send_old_changes_again() -> None:
    with Mixed() as servers:
        # The member that accepts a registration owns the instance.
        servers.world.enter(1, register, servers.registries[1], Instance("web", "web", "host"), lambda error: None)
        servers.until(lambda: bool(servers.registries[1].catalog.instances("web")), "it is registered", 10)
        servers.put("catalog/deregister", {"Node": "host", "ServiceID": "web"})
        servers.until(lambda: "Cancel" in servers.actions, "the cancellation arrives", 10)
        servers.advance(1)
        servers.actions.clear()
        # The instance may be registered at the peer by now.
        servers.restart(1)
        servers.advance(10)
        assert not servers.actions
