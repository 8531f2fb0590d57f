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

    A key must hold all that selects the body. A body that ACLs have filtered must not be cached here.
    """

    def __init__(self) -> None:
        self._bodies: OrderedDict[CacheKey, tuple[int, bytes]] = OrderedDict()
        self._bytes = 0

    def has(self, key: CacheKey, version: int) -> bool:
        """Return whether the cache has a body for ``key`` at ``version``."""
        found = self._bodies.get(key)
        return found is not None and found[0] == version

    def get(self, key: CacheKey, version: int, make: Callable[[], bytes]) -> bytes:
        """Return the body for ``key`` at ``version``, or build it with ``make`` and cache it."""
        found = self._bodies.get(key)
        if found is not None:
            if found[0] == version:
                self._bodies.move_to_end(key)
                return found[1]
            self._remove(key)
        body = make()
        if (size := _size(key, body)) <= BYTES_MAX:
            self._bodies[key] = version, body
            self._bytes += size
            while self._bytes > BYTES_MAX:
                self._remove(next(iter(self._bodies)))
        return body

    def _remove(self, key: CacheKey) -> None:
        self._bytes -= _size(key, self._bodies.pop(key)[1])


def _size(key: CacheKey, body: bytes) -> int:
    """Return the memory of an entry. Clients choose the keys, so those count too."""
    return _ENTRY_BYTES + sum(map(len, key)) + len(body)
