"""The search's support for Eureka. Registrations belong to the running processes, and are not restored."""

import re
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final

from quorate.cluster import launcher
from quorate.cluster.description import Site
from quorate.cluster.member import MemberSpec
from quorate.cluster.services import HOST, eureka
from quorate.common.address import join_host_port
from quorate.explore.common import waits
from quorate.explore.common.data import DataEntry
from quorate.explore.services.store import Store
from quorate.explore.services.traits import Server, ServiceTraits
from quorate.faults.policy import Exchange, FaultPolicy
from quorate.faults.request import Request, RequestOutcome

_PATH: Final = re.compile(r"/apps(?:/delta)?(?:/([^/]+))?(?:/[^/]+)?(/status|/metadata)?/?$")
_PORT: Final = re.compile(rb'"port"\s*:\s*\{[^}]*"\$"\s*:\s*"?(\d+)|<port\b[^>]*>(\d+)')
_NOT_UP: Final = re.compile(rb'"status"\s*:\s*"(?!UP")|<status>(?!UP<)')
_PROPERTIES: Final = """\
server.address={host}
server.port={port}
eureka.client.register-with-eureka=false
eureka.client.fetch-registry=false
eureka.server.use-read-only-response-cache=false
"""


class Eureka(ServiceTraits):
    """Eureka. Its clients' requests get no faults, but their calls to each other do."""

    usual_port = 8761
    variable = address_variables = "EUREKA_CLIENT_SERVICEURL_DEFAULTZONE"
    can_rewind = True
    is_directory = True

    def create_store(self, server: Server) -> Store:
        return EurekaStore()


class EurekaServer:
    """The ``Producer`` of one Eureka server."""

    services = (eureka.NAME,)
    original_ports = ()

    def members(self, site: Site) -> Sequence[MemberSpec]:
        folder, port = site.folder(eureka.NAME, 1), site.free_port()
        address = join_host_port(HOST, port)
        member = MemberSpec(
            eureka.NAME,
            1,
            folder,
            launcher.quorate("eureka", f"{folder}/{eureka.FILE}"),
            files={eureka.FILE: _PROPERTIES.format(host=HOST, port=port)},
            ports={"http": port},
            endpoints={eureka.NAME: address},
            credentials={"url": f"http://{address}/eureka/"},
        )
        return [member]


class EurekaStore(Store):
    """What the apps have told Eureka, and which of them have fetched it. Times are those of the idle clock."""

    def __init__(self) -> None:
        self.watched_ports: set[int] = set()
        """The ports at which calls between the apps get faults."""
        self._owners: dict[str, str] = {}
        """The app that has registered each name."""
        self._available: set[str] = set()
        self._news: dict[tuple[str, str], float] = {}
        """The time at which a name became available, for each copy that has not fetched the registry since."""
        self._readers: set[str] = set()
        self._gaps: dict[str, str] = {}

    @property
    def gaps(self) -> Mapping[str, str]:
        return self._gaps

    async def read(self) -> list[DataEntry]:
        return []

    def is_unknown_to(self, copies: Collection[str], now: float) -> bool:
        """Return whether one of the copies is still to learn of a service. Clients fetch every 30 s by default."""
        return any(copy in copies and now - since < waits.SLOW_TIMER for (copy, _), since in self._news.items())

    def note(self, app: str, copy: str, request: Request, now: float) -> None:
        """Learn from a request that Eureka has executed."""
        if (path := _PATH.search(request.names["path"][0])) is None:
            return
        name = (path[1] or "").upper()
        if not name:
            self._readers.add(copy)
            self._news = {key: since for key, since in self._news.items() if key[0] != copy}
        elif request.write and (path[2] or self._owners.setdefault(name, app) != app):
            self._gaps[f"eureka {name}"] = f"The runs after {app} changed {name} in Eureka, which is not undone."
        elif request.operation == "DELETE":
            self._available.discard(name)
        elif request.operation == "POST" and request.capture:
            self._register(copy, name, request.capture.sent, now)

    def _register(self, copy: str, name: str, message: bytes, now: float) -> None:
        port = int(found[1] or found[2]) if (found := _PORT.search(message)) else 0
        if port not in self.watched_ports:
            self._gaps[f"calls to {name}"] = (
                f"Faults in the calls to {name}, which has registered port {port} in Eureka. They need a private "
                "network, and a web app with that port."
            )
        if _NOT_UP.search(message):
            self._available.discard(name)
        elif name not in self._available:
            self._available.add(name)
            self._news |= {(reader, name): now for reader in self._readers - {copy}}


class EurekaTap(FaultPolicy):
    """Shows the store the requests of one copy of an app."""

    keeps_values = True

    def __init__(self, store: EurekaStore, app: str, copy: str, now: Callable[[], float]) -> None:
        self._store, self._app, self._copy, self._now = store, app, copy, now

    def responded(self, exchange: Exchange, outcome: RequestOutcome) -> None:
        if not outcome.error:
            self._store.note(self._app, self._copy, exchange.request, self._now())
