"""The client quotas ``producer_byte_rate`` and ``consumer_byte_rate`` (Kafka's ``ClientQuotaManager``).

A client that exceeds its quota gets its response at once, with a throttle time. Nothing is read from its connection
until that time has passed. As in Kafka's metrics, the rate is measured over the last ``quota.window.num`` windows,
including the current, partial one.
"""

from collections import deque
from typing import Final

from quorate.common.environment import Environment
from quorate.common.time_units import MILLISECOND, SECOND
from quorate.servers.kafka.config.server import ServerConfig
from quorate.servers.kafka.metadata.image import MetadataDelta, MetadataImage, QuotaEntity
from quorate.servers.kafka.network.request import Request

PRODUCER: Final = "producer_byte_rate"
CONSUMER: Final = "consumer_byte_rate"
_THROTTLE_MAX: Final = ((1 << 31) - 1) * MILLISECOND
"""The longest throttle time that fits into a response."""
_CLIENTS_MAX: Final = 10_000
"""The maximum number of clients whose rates are tracked."""


class _Rate:
    """A measured rate and its ``limit`` in bytes per second. Each window is a pair of start time and bytes."""

    def __init__(self, limit: float) -> None:
        self.limit = limit
        self.windows: deque[list[int]] = deque()


class ClientQuotaManager:
    """The byte rates of clients and their throttle times. It implements ``MetadataListener``."""

    def __init__(self, env: Environment, config: ServerConfig, image: MetadataImage) -> None:
        self._env = env
        self._image = image
        self._window_count: int = config.get("quota.window.num")
        self._window: int = config.get("quota.window.size.seconds") * SECOND
        self._rates: dict[tuple[str, str, str], _Rate] = {}
        """The rates by quota, user and client id. Clients that share a quota share its rate."""
        self._cache: dict[tuple[str, str, str], _Rate | None] = {}
        """The cached lookup results, by quota, user and client id."""

    def metadata_changed(self, image: MetadataImage, delta: MetadataDelta) -> None:
        if delta.quotas or delta.is_snapshot:
            self._cache.clear()
            self._rates.clear()

    def record(self, quota: str, request: Request, size: int) -> int:
        """Record the bytes that a client produces or is about to fetch. Return the throttle time in nanoseconds."""
        if not self._image.quotas:
            return 0
        rate = self._find(quota, request.principal.removeprefix("User:"), request.header.client_id or "")
        if rate is None:
            return 0
        now = self._env.now()
        windows = rate.windows
        while windows and now - windows[0][0] >= self._window_count * self._window:
            windows.popleft()
        if not windows or now - windows[-1][0] >= self._window:
            windows.append([now, 0])
        windows[-1][1] += size
        elapsed = now - windows[0][0]
        missing = self._window_count - 1 - elapsed // self._window
        elapsed += max(missing, 0) * self._window
        total = sum(window[1] for window in windows)
        return min(max(int(total / rate.limit * SECOND) - elapsed, 0), _THROTTLE_MAX)

    def unrecord(self, quota: str, request: Request, size: int) -> None:
        """Take back bytes that were recorded but not sent."""
        rate = self._find(quota, request.principal.removeprefix("User:"), request.header.client_id or "")
        if rate is not None and rate.windows:
            rate.windows[-1][1] -= size

    def _find(self, quota: str, user: str, client: str) -> _Rate | None:
        key = (quota, user, client)
        if key not in self._cache:
            if len(self._cache) >= _CLIENTS_MAX:
                self._cache.clear()
                self._rates.clear()
            self._cache[key] = self._look_up(quota, user, client)
        return self._cache[key]

    def _look_up(self, quota: str, user: str, client: str) -> _Rate | None:
        """Return the rate of the most specific quota. User quotas take precedence over client id quotas."""
        for user_name in (user, None):
            for client_name in (client, None):
                entity: QuotaEntity = (("client-id", client_name), ("user", user_name))
                if quota in self._image.quotas.get(entity, ()):
                    return self._shared_rate(quota, entity, user, client)
            entity = (("user", user_name),)
            if quota in self._image.quotas.get(entity, ()):
                return self._shared_rate(quota, entity, user, "")
        for client_name in (client, None):
            entity = (("client-id", client_name),)
            if quota in self._image.quotas.get(entity, ()):
                return self._shared_rate(quota, entity, "", client)
        return None

    def _shared_rate(self, quota: str, entity: QuotaEntity, user: str, client: str) -> _Rate:
        key = (quota, user, client)
        rate = self._rates.get(key)
        if rate is None:
            rate = self._rates[key] = _Rate(self._image.quotas[entity][quota])
        return rate
