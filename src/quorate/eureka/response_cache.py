"""Eureka's read-only response cache, which makes lists stale. Only a server without safeguards uses it."""

from collections.abc import Callable, Hashable
from http import HTTPStatus
from typing import Final

from quorate.common.time_units import SECOND
from quorate.net.http.message import Pending, Response

UPDATE_INTERVAL: Final = 1 * SECOND
"""Eureka's ``responseCacheUpdateIntervalMs`` is 30 s, which is too long for a test that polls."""


class ResponseCache:
    """Repeats each response until the interval ends. As in Eureka, the first read of a list is current."""

    def __init__(self) -> None:
        self._responses: dict[Hashable, Response] = {}
        self._expires_at = 0

    def clear(self) -> None:
        self._responses = {}

    def get(self, now: int, key: Hashable, read: Callable[[], Response | Pending]) -> Response | Pending:
        """Return the cached response, or else the result of ``read``."""
        if not self._responses or now >= self._expires_at:
            self._responses, self._expires_at = {}, now + UPDATE_INTERVAL
        # A response that is still being built must not enter the cache of a later interval.
        responses = self._responses
        if key in responses:
            return responses[key]

        def keep(response: Response) -> Response:
            if response.status in (HTTPStatus.OK, HTTPStatus.NOT_FOUND):
                responses[key] = response
            return response

        result = read()
        return result.then(keep) if isinstance(result, Pending) else keep(result)
