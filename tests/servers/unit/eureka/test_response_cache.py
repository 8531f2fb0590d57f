"""Without safeguards, lists are stale as in Eureka. The servers are simulated."""

import pytest
from tests.support.virtual_servers import VirtualServers

from lab.simulation.registry.instances import register
from quorate.common.net.backlog import Backlog
from quorate.common.net.http.message import Response
from quorate.servers.consul.acl.resolver import ACLS_DISABLED
from quorate.servers.consul.acl.rights import PER_RESOURCE
from quorate.servers.consul.http.router import Endpoint, Router
from quorate.servers.eureka.endpoints import EurekaEndpoints
from quorate.servers.eureka.listing import JSON, Format
from quorate.servers.eureka.response_cache import BYTES_MAX, UPDATE_INTERVAL, ResponseCache
from quorate.servers.eureka.settings import EurekaSettings
from quorate.servers.registry.state.records import Instance

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("safeguards", [True, False])
def test_only_the_safeguards_list_a_new_instance_at_once(safeguards: bool) -> None:
    with VirtualServers() as servers:
        registry, settings = servers.registries[1], EurekaSettings(safeguards=safeguards)
        eureka = EurekaEndpoints(registry.env, registry, settings, Backlog(registry.env), ACLS_DISABLED)
        servers.routers[1] = Router({"/eureka/": Endpoint("GET", lambda request, _: eureka(request), PER_RESOURCE)})
        servers.until(lambda: registry.loaded, "the member has been current", 5)

        def listed() -> list[bool]:
            paths = ("apps", "apps/delta", "apps/WEB", "vips/web")
            responses = [servers.request(1, "GET", f"/eureka/{path}").response for path in paths]
            return [response is not None and b"web-1" in response.body for response in responses]

        assert not any(listed())
        servers.world.enter(1, register, registry, Instance("web", "web-1", "host"), lambda error: None)
        servers.until(lambda: bool(registry.catalog.instances("web")), "the instance is registered")
        assert listed() == [safeguards] * 4
        servers.advance(1)
        assert all(listed())


@pytest.mark.parametrize(("path_size", "body_size"), [(1, BYTES_MAX // 4), (BYTES_MAX // 4, 0)])
def test_each_interval_keeps_only_the_responses_that_fit(path_size: int, body_size: int) -> None:
    cache = ResponseCache()

    def is_kept(now: int, path: str) -> bool:
        key = path, Format(JSON, False)
        first, second = (cache.get(now, key, lambda: Response(200, bytes(body_size))) for _ in range(2))
        return first is second

    for now in (0, UPDATE_INTERVAL):
        assert [is_kept(now, letter * path_size) for letter in "abcd"] == [True, True, True, False]
