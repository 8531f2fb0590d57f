"""A cache of response bodies, so that a list is built once for all clients until it changes."""

from collections import OrderedDict
from collections.abc import Callable
from typing import Final

BYTES_MAX: Final = 32 << 20
_ENTRY_BYTES: Final = 400
"""The approximate memory of an entry without its key and body."""

CacheKey = tuple[str, ...]


class BodyCache:
    """The most recently used bodies, each with the version of the data from which it was built.

    A key must contain everything that affects the body. That includes the ACL rules, if they have filtered the body.
    """

    def __init__(self) -> None:
        self._bodies: OrderedDict[CacheKey, tuple[int, bytes]] = OrderedDict()
        self._bytes = 0

    def find(self, key: CacheKey, version: int) -> bytes | None:
        """Return the body for ``key`` at ``version``, or None."""
        found = self._bodies.get(key)
        if found is None or found[0] != version:
            return None
        self._bodies.move_to_end(key)
        return found[1]

    def get(self, key: CacheKey, version: int, make: Callable[[], bytes]) -> bytes:
        """Return the body for ``key`` at ``version``, or build it with ``make`` and cache it."""
        body = self.find(key, version)
        if body is None:
            body = make()
            self.put(key, version, body)
        return body

    def put(self, key: CacheKey, version: int, body: bytes) -> None:
        """Cache a body in place of any other version."""
        if key in self._bodies:
            self._remove(key)
        if (size := _size(key, body)) <= BYTES_MAX:
            self._bodies[key] = version, body
            self._bytes += size
            while self._bytes > BYTES_MAX:
                self._remove(next(iter(self._bodies)))

    def _remove(self, key: CacheKey) -> None:
        self._bytes -= _size(key, self._bodies.pop(key)[1])


def _size(key: CacheKey, body: bytes) -> int:
    """Return the memory of an entry. Clients choose the keys, so those count too."""
    return _ENTRY_BYTES + sum(map(len, key)) + len(body)
