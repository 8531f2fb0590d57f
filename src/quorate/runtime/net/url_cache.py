"""A cached copy of a URL or file, which is read at start-up and refreshed periodically on a worker thread."""

import logging
from urllib.request import urlopen

from quorate.common.time_units import MILLISECOND, SECOND
from quorate.errors import UsageError
from quorate.runtime.net import container
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.process.worker import Worker

_log = logging.getLogger(__name__)

_SIZE_MAX = 1 << 20
_PAUSE = 10 * SECOND
"""The minimum interval between two reads, and the retry delay after a failure."""


class UrlCache:
    """Keeps the latest content of a URL in ``data``. The first read blocks, and raises UsageError if it fails."""

    def __init__(self, env: AsyncioEnvironment, url: str, interval_ms: int) -> None:
        """Read ``url``, whose scheme is ``http``, ``https`` (with the system's CAs) or ``file``."""
        try:
            self.data = _read(url)
        except Exception as error:
            raise UsageError(f"{url} cannot be read: {error}") from None
        self._env = env
        self._url = url
        self._interval = max(interval_ms * MILLISECOND, _PAUSE)
        self._worker = Worker(env.loop, "fetching")
        self._read_at = env.now()
        self._reading = False
        self._timer = env.call_at(self._read_at + self._interval, self._begin)

    def again(self) -> None:
        """Refresh now, unless the last read was very recent."""
        if self._env.now() - self._read_at >= _PAUSE:
            self._begin()

    def _begin(self) -> None:
        if not self._reading:
            self._reading = True
            self._timer.cancel()
            self._worker.submit(self._try, self._end)

    def _try(self) -> bytes | Exception:
        try:
            return _read(self._url)
        except Exception as error:
            return error

    def _end(self, found: bytes | Exception) -> None:
        self._reading = False
        self._read_at = now = self._env.now()
        if isinstance(found, bytes):
            self.data = found
        else:
            _log.warning("%s cannot be read, so its previous content stays in use: %s", self._url, found)
        self._timer = self._env.call_at(now + (self._interval if isinstance(found, bytes) else _PAUSE), self._begin)


def _read(url: str) -> bytes:
    """Read the URL. For a malformed response, urllib can raise any exception."""
    if container.is_confined() and not url.startswith("file:///"):
        raise container.OutsideError(url)
    with urlopen(url, timeout=10.0) as response:
        data: bytes = response.read(_SIZE_MAX + 1)
    if len(data) > _SIZE_MAX:
        raise ValueError(f"more than {_SIZE_MAX} bytes")
    return data
