"""Without safeguards, lists are stale as in Eureka. The servers are simulated."""

import pytest
from tests.support.virtual_eureka import VirtualEureka

from quorate.common.net.http.message import Response
from quorate.servers.eureka.listing import JSON, Format
from quorate.servers.eureka.response_cache import BYTES_MAX, ResponseCache
from quorate.servers.eureka.settings import EurekaSettings
from quorate.servers.eureka.timings import TEST_CACHE_INTERVAL

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("safeguards", [True, False])
def test_only_the_safeguards_list_a_new_instance_at_once(safeguards: bool) -> None:
    with VirtualEureka(EurekaSettings(cache_interval=0 if safeguards else TEST_CACHE_INTERVAL)) as servers:

        def listed() -> list[bool]:
            paths = ("apps", "apps/delta", "apps/WEB", "vips/web")
            return [b"web-1" in servers.respond(1, "GET", path).body for path in paths]

        assert not any(listed())
        servers.register(1, "web-1", vipAddress="web")
        assert listed() == [safeguards] * 4
        servers.advance(1)
        assert all(listed())


@pytest.mark.parametrize(("path_size", "body_size"), [(1, BYTES_MAX // 4), (BYTES_MAX // 4, 0)])
def test_each_interval_keeps_only_the_responses_that_fit(path_size: int, body_size: int) -> None:
    cache = ResponseCache(TEST_CACHE_INTERVAL)

    def is_kept(now: int, path: str) -> bool:
        key = path, Format(JSON, False)
        first, second = (cache.get(now, key, lambda: Response(200, bytes(body_size))) for _ in range(2))
        return first is second

    for now in (0, TEST_CACHE_INTERVAL):
        assert [is_kept(now, letter * path_size) for letter in "abcd"] == [True, True, True, False]
