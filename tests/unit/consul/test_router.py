"""A second service on Consul's HTTP face, beside the store: it brings endpoints and an index of its own, and no plumbing."""

import json
from collections.abc import Callable, Iterator

import pytest
from tests.support.virtual_consul import Exchange, VirtualConsul

from quorate.common.environment import Environment
from quorate.consul.errors import HttpError
from quorate.consul.http.blocking_query import HOLD, BlockingQuery, QueryResult
from quorate.consul.http.responses import json_response
from quorate.consul.http.router import Endpoint
from quorate.net.http.message import Pending, Request, Response


class Catalog:
    """Services of one member, each with its port."""

    def __init__(self, env: Environment) -> None:
        self.env = env
        self.index = 1
        self.ports: dict[str, int] = {}
        self.waiting: dict[object, Callable[[], None]] = {}

    def endpoints(self) -> dict[str, Endpoint]:
        return {
            "/v1/catalog/service/": Endpoint("GET", self.show),
            "/v1/catalog/late": Endpoint("GET", lambda request, rest: LateRead(self, request).start()),
            "/v1/agent/service/": Endpoint("GET", self.port),
            "/v1/agent/service/register": Endpoint("PUT", self.register, 100, "https://registry.test/limits"),
        }

    def register(self, request: Request, rest: str) -> Response:
        wanted = json.loads(request.body)
        self.index += 1
        self.ports[wanted["Name"]] = wanted["Port"]
        for changed in list(self.waiting.values()):
            changed()
        return Response(200)

    def port(self, request: Request, rest: str) -> Response:
        if rest not in self.ports:
            raise HttpError(404, f"unknown service ID: {rest}")
        return json_response(self.ports[rest])

    def show(self, request: Request, rest: str) -> Pending:
        def look() -> QueryResult:
            index, found = self.index, [self.ports[rest]] if rest in self.ports else []
            return index, lambda: json_response(found, index)

        return CatalogRead(self, request, look).start()


class CatalogRead(BlockingQuery):
    def __init__(self, catalog: Catalog, request: Request, look: Callable[[], QueryResult]) -> None:
        super().__init__(catalog.env, request, look)
        self._waiting = catalog.waiting

    def sync_read(self, told: Callable[[bool], None], staleness: int = 0) -> None:
        told(True)

    def watch(self) -> None:
        self._waiting[self] = self.changed

    def unwatch(self) -> None:
        self._waiting.pop(self, None)


class LateRead(CatalogRead):
    """Of a member so busy that it finds out only after the time to wait for a leader that there was none for a moment."""

    def __init__(self, catalog: Catalog, request: Request) -> None:
        super().__init__(catalog, request, lambda: (1, lambda: json_response("read", 1)))
        self._tried = False

    def sync_read(self, told: Callable[[bool], None], staleness: int = 0) -> None:
        if self._tried:
            told(True)
        else:
            self._tried = True
            self._env.call_at(self._env.now() + 2 * HOLD, lambda: told(False))


@pytest.fixture(scope="module")
def both() -> Iterator[VirtualConsul]:
    with VirtualConsul(others=lambda env: Catalog(env).endpoints()) as running:
        yield running


def index_of(asked: Exchange) -> int:
    assert asked.response is not None
    return int(dict(asked.response.headers)["X-Consul-Index"])


def test_each_service_has_its_own_index(both: VirtualConsul) -> None:
    both.request(1, "PUT", "/v1/kv/key", "1")
    index, revision = (
        index_of(both.request(1, "GET", "/v1/catalog/service/web")),
        index_of(both.request(1, "GET", "/v1/kv/key")),
    )
    services = both.send(1, "GET", f"/v1/catalog/service/web?index={index}")
    key = both.send(1, "GET", f"/v1/kv/key?index={revision}")
    both.request(1, "PUT", "/v1/agent/service/register", {"Name": "web", "Port": 80})
    both.until(lambda: services.response is not None, "the catalog has changed")
    assert (services.json, index_of(services), key.response) == ([80], index + 1, None)
    services = both.send(1, "GET", f"/v1/catalog/service/web?index={index + 1}&wait=16s")
    both.request(1, "PUT", "/v1/kv/key", "2")
    both.until(lambda: key.response is not None, "the key has changed")
    assert index_of(key) > revision
    assert services.response is None
    both.until(lambda: services.response is not None, "the wait is over")
    assert index_of(services) == index + 1


def test_a_read_waits_for_a_leader_from_when_it_missed_one(both: VirtualConsul) -> None:
    assert both.request(1, "GET", "/v1/catalog/late").json == "read"


@pytest.mark.parametrize(
    ("method", "target", "status", "body"),
    [
        ("GET", "/v1/agent/service/db", 404, "unknown service ID: db"),
        ("GET", "/v1/agent/service/register", 405, "method GET not allowed"),
        ("GET", "/v1/catalog/service/db?pretty", 200, "[]\n"),
        ("GET", "/v1/catalog/service/db?index=x", 400, "Invalid index"),
        ("GET", "/v1/catalog/service/db?dc=dc2", 500, "No path to datacenter"),
        ("GET", "/v1/catalog/service/db?stale&consistent", 400, "Cannot specify ?stale with ?consistent, conflicting semantics."),
        ("GET", "/v1/catalog/none", 404, ""),
    ],
)  # fmt: skip
def test_the_router_answers_for_every_service(
    method: str, target: str, status: int, body: str, both: VirtualConsul
) -> None:
    found = both.request(1, method, target).response
    assert found is not None
    assert (found.status, found.body.decode()) == (status, body)


def test_each_endpoint_has_its_own_limit(both: VirtualConsul) -> None:
    router = both.routers[1]
    assert router.max_body == 100
    refused = {
        path: router.larger(Request("PUT", path, [], {}, b"", ("10.0.1.1", 1)), 101)
        for path in ("/v1/agent/service/register", "/v1/kv/key", "/v1/txn")
    }
    assert [path for path, refusal in refused.items() if refusal is not None] == ["/v1/agent/service/register"]
    refusal = refused["/v1/agent/service/register"]
    assert refusal is not None
    assert refusal.body == b"Request body(101 bytes) too large, max size: 100 bytes. See https://registry.test/limits."
