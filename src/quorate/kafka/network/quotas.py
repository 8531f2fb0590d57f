"""How many bytes a client may write and read in a second: the quotas ``producer_byte_rate`` and ``consumer_byte_rate``.

A client that is over its quota gets its answer at once, with the time it is expected to wait; until that is over, nothing more is read from its connection. The rate is that of Kafka's
metrics: over the last ``quota.window.num`` windows, of which the present one is not full yet.
"""

from collections import deque
from typing import Final

from quorate.common.environment import MILLISECOND, Environment
from quorate.kafka.config.server import ServerConfig
from quorate.kafka.metadata.image import MetadataDelta, MetadataImage
from quorate.kafka.network.request import Request

PRODUCER: Final = "producer_byte_rate"
CONSUMER: Final = "consumer_byte_rate"
_SECOND: Final = 1000 * MILLISECOND
_THROTTLE_MAX: Final = ((1 << 31) - 1) * MILLISECOND
"""The longest time that fits an answer."""
_CLIENTS_MAX: Final = 10_000
"""Clients whose rates are kept."""

Entity = tuple[tuple[str, str | None], ...]


class _Rate:
    """``limit``: bytes a second. ``windows``: when each began, and its bytes."""

    __slots__ = ("limit", "windows")

    def __init__(self, limit: float) -> None:
        self.limit = limit
        self.windows: deque[list[int]] = deque()


class ClientQuotaManager:
    """A controller.MetadataListener."""

    def __init__(self, env: Environment, config: ServerConfig, image: MetadataImage) -> None:
        self._env = env
        self._image = image
        self._window_count: int = config.get("quota.window.num")
        self._window: int = config.get("quota.window.size.seconds") * _SECOND
        self._rates: dict[tuple[str, str, str], _Rate] = {}
        """By quota, user and client id; those that share a quota share the rate."""
        self._cache: dict[tuple[str, str, str], _Rate | None] = {}
        """As looked up for a principal and a client id."""

    def metadata_changed(self, image: MetadataImage, delta: MetadataDelta) -> None:
        if delta.quotas or delta.is_snapshot:
            self._cache.clear()
            self._rates.clear()

    def record(self, quota: str, request: Request, size: int) -> int:
        """Count what a client writes or is about to read: for how many nanoseconds it has to wait."""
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
        return min(max(int(total / rate.limit * _SECOND) - elapsed, 0), _THROTTLE_MAX)

    def unrecord(self, quota: str, request: Request, size: int) -> None:
        """What was counted was not sent."""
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
        """The most specific quota counts, users before clients."""
        for of_user in (user, None):
            for of_client in (client, None):
                entity: Entity = (("client-id", of_client), ("user", of_user))
                if quota in self._image.quotas.get(entity, ()):
                    return self._shared_rate(quota, entity, user, client)
            entity = (("user", of_user),)
            if quota in self._image.quotas.get(entity, ()):
                return self._shared_rate(quota, entity, user, "")
        for of_client in (client, None):
            entity = (("client-id", of_client),)
            if quota in self._image.quotas.get(entity, ()):
                return self._shared_rate(quota, entity, "", client)
        return None

    def _shared_rate(self, quota: str, entity: Entity, user: str, client: str) -> _Rate:
        key = (quota, user, client)
        rate = self._rates.get(key)
        if rate is None:
            rate = self._rates[key] = _Rate(self._image.quotas[entity][quota])
        return rate
