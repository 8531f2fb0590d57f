"""A second service shares Consul's HTTP router with the store. It supplies only its endpoints and its own index."""

import json
from collections.abc import Callable, Iterator

import pytest
from tests.support.virtual_consul import Exchange, VirtualConsul

from quorate.common.environment import Environment
from quorate.common.net.http.message import Pending, Request, Response
from quorate.servers.consul.acl.rights import PER_RESOURCE
from quorate.servers.consul.http.blocking_query import BlockingQuery, QueryResult
from quorate.servers.consul.http.responses import json_response
from quorate.servers.consul.http.router import Endpoint
from quorate.servers.consul.protocol.errors import HttpError
from quorate.servers.kv.server.barrier import HOLD_TIMEOUT

pytestmark = pytest.mark.slow


class Catalog:
    """A minimal catalog that maps the service names of one member to ports."""

    def __init__(self, env: Environment) -> None:
        self.env = env
        self.index = 1
        self.ports: dict[str, int] = {}
        self.waiting: dict[object, Callable[[], None]] = {}

    def endpoints(self) -> dict[str, Endpoint]:
        return {
            "/v1/catalog/service/": Endpoint("GET", self.show, PER_RESOURCE),
            "/v1/catalog/late": Endpoint("GET", lambda request, rest: LateRead(self, request).start(), PER_RESOURCE),
            "/v1/agent/service/": Endpoint("GET", self.port, PER_RESOURCE),
            "/v1/agent/service/register": Endpoint(
                "PUT", self.register, PER_RESOURCE, 100, "https://registry.test/limits"
            ),
        }

    def register(self, request: Request, rest: str) -> Response:
        definition = json.loads(request.body)
        self.index += 1
        self.ports[definition["Name"]] = definition["Port"]
        for changed in list(self.waiting.values()):
            changed()
        return Response(200)

    def port(self, request: Request, rest: str) -> Response:
        if rest not in self.ports:
            raise HttpError(404, f"unknown service ID: {rest}")
        return json_response(self.ports[rest])

    def show(self, request: Request, rest: str) -> Pending:
        def poll() -> QueryResult:
            index, found = self.index, [self.ports[rest]] if rest in self.ports else []
            return index, lambda: json_response(found, index)

        return CatalogRead(self, request, poll).start()


class CatalogRead(BlockingQuery):
    def __init__(self, catalog: Catalog, request: Request, poll: Callable[[], QueryResult]) -> None:
        super().__init__(catalog.env, request, poll)
        self._waiting = catalog.waiting

    def sync_read(self, callback: Callable[[bool], None], staleness: int = 0) -> None:
        callback(True)

    def watch(self) -> None:
        self._waiting[self] = self.changed

    def unwatch(self) -> None:
        self._waiting.pop(self, None)


class LateRead(CatalogRead):
    """A read on an overloaded member, which notices a brief loss of the leader only after the leader timeout."""

    def __init__(self, catalog: Catalog, request: Request) -> None:
        super().__init__(catalog, request, lambda: (1, lambda: json_response("read", 1)))
        self._tried = False

    def sync_read(self, callback: Callable[[bool], None], staleness: int = 0) -> None:
        if self._tried:
            callback(True)
        else:
            self._tried = True
            self._env.call_at(self._env.now() + 2 * HOLD_TIMEOUT, lambda: callback(False))


@pytest.fixture(scope="module")
def consul() -> Iterator[VirtualConsul]:
    with VirtualConsul(others=lambda env: Catalog(env).endpoints()) as running:
        yield running


def index_of(exchange: Exchange) -> int:
    assert exchange.response is not None
    return int(dict(exchange.response.headers)["X-Consul-Index"])


def test_each_service_has_its_own_index(consul: VirtualConsul) -> None:
    consul.request(1, "PUT", "/v1/kv/key", "1")
    index, revision = (
        index_of(consul.request(1, "GET", "/v1/catalog/service/web")),
        index_of(consul.request(1, "GET", "/v1/kv/key")),
    )
    services = consul.send(1, "GET", f"/v1/catalog/service/web?index={index}")
    key = consul.send(1, "GET", f"/v1/kv/key?index={revision}")
    consul.request(1, "PUT", "/v1/agent/service/register", {"Name": "web", "Port": 80})
    consul.until(lambda: services.response is not None, "the catalog has changed")
    assert (services.json, index_of(services), key.response) == ([80], index + 1, None)
    services = consul.send(1, "GET", f"/v1/catalog/service/web?index={index + 1}&wait=16s")
    consul.request(1, "PUT", "/v1/kv/key", "2")
    consul.until(lambda: key.response is not None, "the key has changed")
    assert index_of(key) > revision
    assert services.response is None
    consul.until(lambda: services.response is not None, "the wait is over")
    assert index_of(services) == index + 1


def test_leader_timeout_starts_when_the_read_finds_no_leader(consul: VirtualConsul) -> None:
    assert consul.request(1, "GET", "/v1/catalog/late").json == "read"


@pytest.mark.parametrize(
    ("method", "target", "status", "body"),
    [
        ("GET", "/v1/agent/service/db", 404, "unknown service ID: db"),
        ("GET", "/v1/agent/service/register", 405, "method GET not allowed"),
        ("GET", "/v1/catalog/service/db?pretty", 200, "[]\n"),
        ("GET", "/v1/catalog/service/db?index=x", 400, "Invalid index"),
        ("GET", "/v1/catalog/service/db?dc=dc2", 500, "No path to datacenter"),
        (
            "GET",
            "/v1/catalog/service/db?stale&consistent",
            400,
            "Cannot specify ?stale with ?consistent, conflicting semantics.",
        ),
        ("GET", "/v1/catalog/none", 404, "Quorate does not implement /v1/catalog/none"),
        ("GET", "/v1/none", 404, "Quorate does not implement /v1/none"),
        # Nomad probes these, and expects the status of Consul's community edition.
        ("GET", "/v1/namespaces", 404, "Quorate does not implement /v1/namespaces"),
        ("GET", "/v1/operator/license", 404, "Quorate does not implement /v1/operator/license"),
        # Clients would read 404 as "no such entry".
        ("GET", "/v1/config/service-defaults/db", 501, "Quorate does not implement /v1/config/service-defaults/db"),
        ("GET", "/v1/connect/intentions", 501, "Quorate does not implement /v1/connect/intentions"),
        (
            "GET",
            "/v1/catalog/service/db?peer=east",
            400,
            'Bad request: Invalid query parameter: "peer" - Quorate has no cluster peering',
        ),
    ],
)
def test_router_handles_errors_and_options_for_every_service(
    method: str, target: str, status: int, body: str, consul: VirtualConsul
) -> None:
    found = consul.request(1, method, target).response
    assert found is not None
    assert (found.status, found.body.decode()) == (status, body)


def test_each_endpoint_has_its_own_body_limit(consul: VirtualConsul) -> None:
    router = consul.routers[1]
    assert router.max_body == 100
    errors = {
        path: router.larger(Request("PUT", path, [], {}, b"", ("10.0.1.1", 1)), 101)
        for path in ("/v1/agent/service/register", "/v1/kv/key", "/v1/txn")
    }
    assert [path for path, error in errors.items() if error is not None] == ["/v1/agent/service/register"]
    error = errors["/v1/agent/service/register"]
    assert error is not None
    assert error.body == b"Request body(101 bytes) too large, max size: 100 bytes. See https://registry.test/limits."
