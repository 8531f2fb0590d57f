"""The search's support for Redis and Valkey."""

import re
from typing import Final

from quorate.explore.common.footprints import EVERYTHING, stable_name
from quorate.explore.network.gateway import Gateway
from quorate.explore.services import lua_scripts
from quorate.explore.services.redis.gateway import RedisGateway
from quorate.explore.services.redis.store import RedisStore
from quorate.explore.services.store import Store
from quorate.explore.services.traits import Server, ServiceTraits
from quorate.faults.protocols.redis import RedisRequest
from quorate.faults.request import Request, RequestOutcome

_UNNAMED_KEYS: Final = re.compile(
    r"KEYS|SCAN|DBSIZE|RANDOMKEY|SORT(_RO)?|Z(UNION|INTER|DIFF)STORE|GEORADIUS(BYMEMBER)?"
)
"""Matches the Redis commands that may touch other keys than those in ``Request.names``."""
_IF_ABSENT: Final = re.compile(rb"\r\n(?:H?SET)?NX\r\n", re.IGNORECASE)


class Redis(ServiceTraits):
    """Redis or Valkey."""

    usual_port = 6379
    variable = "REDIS_URL"
    address_variables = "REDIS_HOSTS"
    url_schemes = "rediss?|valkeys?|sentinel"
    can_rewind = True
    allows_several_clusters = True
    upkeep = ("PING",)
    subscriptions = ("SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE")

    def create_gateway(self, url: str) -> Gateway:
        return RedisGateway(url)

    def create_store(self, server: Server) -> Store:
        return RedisStore(server.url)

    def is_repeated_by_client(self, outcome: RequestOutcome) -> bool:
        return outcome.error == "NOSCRIPT"

    def may_lose(self, request: Request, *, uses_sentinel: bool) -> bool:
        return uses_sentinel and request.write and not request.operation.endswith("PUBLISH")

    def stable_operation(self, operation: str) -> str:
        # A client sends a script's text once per connection or server, and then its hash. Both are the same step.
        return operation.replace("EVALSHA", "EVAL")

    def observe(self, request: Request) -> None:
        if isinstance(request, RedisRequest) and request.script:
            lua_scripts.learn(request.script)

    def may_take_key(self, request: Request) -> bool:
        return bool(request.names.get("script") or (request.capture and _IF_ABSENT.search(request.capture.sent)))

    def touched_names(self, request: Request) -> list[str]:
        keys = request.names["key"]
        if isinstance(request, RedisRequest) and request.is_queued:
            return []
        if request.names.get("script") or _UNNAMED_KEYS.fullmatch(request.operation) or (request.write and not keys):
            return [EVERYTHING]
        return [stable_name(key) for key in keys]
