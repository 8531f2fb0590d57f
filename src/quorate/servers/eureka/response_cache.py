"""Eureka's read-only response cache, which makes lists stale."""

from collections.abc import Callable
from http import HTTPStatus
from typing import Final

from quorate.common.net.http.message import Pending, Response
from quorate.servers.eureka.listing import Format

BYTES_MAX: Final = 16 << 20
_ENTRY_BYTES: Final = 1024
"""The estimated size of an entry without its path and its body."""

_Key = tuple[str, Format]
"""The path of a request, and the format of its response."""


class ResponseCache:
    """Repeats each response until the cache's update interval ends.

    As in Eureka, the first read of a list returns current data. A list that does not fit into ``BYTES_MAX`` is not
    cached, so it is always current.
    """

    def __init__(self, interval: int) -> None:
        """``interval`` is in nanoseconds. With 0, nothing is cached."""
        self._interval = interval
        self._responses: dict[_Key, Response] = {}
        self._bytes = 0
        self._expires_at = 0

    def clear(self) -> None:
        """Drop all responses."""
        self._responses, self._bytes = {}, 0

    def age(self, duration: int) -> None:
        """End the interval ``duration`` nanoseconds earlier."""
        self._expires_at -= duration

    def get(self, now: int, key: _Key, read: Callable[[], Response | Pending]) -> Response | Pending:
        """Return the cached response, or else the result of ``read``."""
        if not self._interval:
            return read()
        if not self._responses or now >= self._expires_at:
            self.clear()
            self._expires_at = now + self._interval
        # A response that is still being built must not enter the cache of a later interval.
        responses = self._responses
        if key in responses:
            return responses[key]

        def keep(response: Response) -> Response:
            size = _ENTRY_BYTES + len(key[0]) + len(response.body)
            fits = responses is self._responses and self._bytes + size <= BYTES_MAX
            if fits and key not in responses and response.status in (HTTPStatus.OK, HTTPStatus.NOT_FOUND):
                responses[key] = response
                self._bytes += size
            return response

        result = read()
        return result.then(keep) if isinstance(result, Pending) else keep(result)
