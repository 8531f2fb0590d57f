"""Internal errors: unexpected exceptions, which indicate bugs.

Code reports one by logging it at level ERROR with its traceback (``log.exception``); the simulator relies on the same
rule. In a server process, this module counts these records for ``quorate status`` and the metrics, and alerts every
:class:`Watchdog`.
"""

import logging
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Final
from weakref import WeakSet

from quorate.common.environment import Environment
from quorate.common.metrics import Family, counter, lines
from quorate.common.time_units import MINUTE, SECOND

METRIC: Final = "quorate_internal_errors"
DESCRIPTION: Final = "Unexpected exceptions; the log has their tracebacks"
REPEATED: Final = 3
WINDOW: Final = 5 * MINUTE
"""A node with ``REPEATED`` internal errors within this time is reported as failing."""
GRACE: Final = 5 * SECOND
"""The time for which a request may still get its normal response after an internal error."""

_log = logging.getLogger(__name__)
_total = 0
_times: deque[float] = deque(maxlen=10_000)
_watchdogs: WeakSet[Watchdog] = WeakSet()


def total() -> int:
    """Return the number of internal errors since the process started."""
    return _total


def repeated() -> int:
    """Return the number of internal errors in the last ``WINDOW``, up to 10,000.

    Fewer than ``REPEATED`` are reported as 0.
    """
    if len(_times) < REPEATED:
        return 0
    since = time.monotonic() - WINDOW // SECOND
    count = sum(at >= since for at in tuple(_times))
    return count if count >= REPEATED else 0


def metric() -> Family:
    """Return ``total`` as a counter."""
    return counter(f"{METRIC}_total", DESCRIPTION, _total)


def exposition() -> bytes:
    """Return ``metric`` in Prometheus' text format."""
    return "".join(lines([metric()])).encode()


class Watchdog:
    """Fails the requests that an internal error may have left without a response.

    An exception in a timer or a completion callback does not identify the request that waited for it. So the watchdog
    fails every request that was in flight at that moment and is still in flight ``GRACE`` later. Without internal
    errors, a watchdog does nothing.

    Args:
        pending: Returns one function per in-flight request, which fails that request unless it has been completed.
    """

    def __init__(self, env: Environment, pending: Callable[[], Iterable[Callable[[], None]]]) -> None:
        self._env = env
        self._pending = pending
        self._suspects: list[Callable[[], None]] = []
        self._again = False
        _watchdogs.add(self)

    def alert(self) -> None:
        """Handle an internal error."""
        self._again = bool(self._suspects)
        if not self._suspects:
            self._suspects = list(self._pending())
            if self._suspects:
                self._env.call_at(self._env.now() + GRACE, self._expire)

    def _expire(self) -> None:
        suspects, self._suspects = self._suspects, []
        for fail in suspects:
            try:
                fail()
            except Exception:
                _log.exception("an error response could not be sent")
        if self._again:
            self.alert()


class _Counter(logging.Handler):
    def __init__(self, post: Callable[[Callable[[], None]], object]) -> None:
        super().__init__(logging.ERROR)
        self._post = post

    def emit(self, record: logging.LogRecord) -> None:
        global _total
        if record.exc_info:
            _total += 1
            _times.append(time.monotonic())
            if record.name != __name__:
                with suppress(RuntimeError):  # the loop is closed
                    self._post(_alert_watchdogs)


def _alert_watchdogs() -> None:
    for watchdog in list(_watchdogs):
        try:
            watchdog.alert()
        except Exception:
            _log.exception("the in-flight requests could not be listed")


@contextmanager
def counted(post: Callable[[Callable[[], None]], object]) -> Iterator[None]:
    """Count internal errors while the context is active.

    ``post`` schedules a call on the event loop from any thread.
    """
    logger, handler = logging.getLogger("quorate"), _Counter(post)
    logger.addHandler(handler)
    try:
        yield
    finally:
        logger.removeHandler(handler)
