"""Three servers with the registry and a Eureka server each, in virtual time."""

import json
from urllib.parse import parse_qsl

from tests.support.virtual_consul import MEMBERS
from tests.support.virtual_servers import VirtualServers

from lab.simulation.registry.eureka import registration, start_server
from quorate.common.net.http.message import Pending, Request, Response
from quorate.servers.consul.catalog.backend import CatalogBackend
from quorate.servers.consul.kv.backend import KvBackend
from quorate.servers.eureka.server import EurekaServer
from quorate.servers.eureka.settings import EurekaSettings

_DEFAULTS = EurekaSettings()
_JSON = {"accept": "application/json", "content-type": "application/json"}


class VirtualEureka(VirtualServers):
    """The servers, with requests for Eureka's API. Their paths are below ``/eureka/``."""

    def __init__(self, settings: EurekaSettings = _DEFAULTS) -> None:
        self._settings = settings
        self.eureka: dict[int, EurekaServer] = {}
        super().__init__()
        self.advance(2)

    def _catalog(self, sid: int, store: KvBackend) -> CatalogBackend:
        backend = super()._catalog(sid, store)
        hosts = [self.world.machines[member].address for member in MEMBERS]
        self.eureka[sid] = start_server(backend.registry, hosts, self._settings)
        return backend

    def respond(self, sid: int, method: str, target: str, body: object = None) -> Response:
        path, _, query = target.partition("?")
        data = b"" if body is None else json.dumps(body).encode()
        request = Request(method, f"/eureka/{path}", parse_qsl(query), _JSON, data, ("127.0.0.1", 1))
        responses: list[Response] = []

        def handle() -> None:
            result = self.eureka[sid].route(request)
            result.attach(responses.append) if isinstance(result, Pending) else responses.append(result)

        self.world.enter(sid, handle)
        self.until(lambda: bool(responses), "the server responds", 20)
        return responses[0]

    def status(self, sid: int, method: str, target: str, body: object = None) -> int:
        return self.respond(sid, method, target, body).status

    def register(self, sid: int, id_: str, **fields: object) -> None:
        assert self.status(sid, "POST", "apps/WEB", registration("WEB", id_, **fields)) == 204

    def listed(self, sid: int) -> dict[str, str]:
        """Return the status of each instance in the server's list."""
        apps = json.loads(self.respond(sid, "GET", "apps").body)["applications"]["application"]
        return {one["instanceId"]: one["status"] for app in apps for one in app["instance"]}
