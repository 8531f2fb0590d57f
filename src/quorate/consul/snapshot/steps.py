"""Runs a long operation that is written as a generator."""

import logging
from collections.abc import Callable, Generator, Iterable, Sequence
from itertools import islice
from typing import Final, TypeVar

from quorate.consul.errors import HttpError
from quorate.net.backlog import Backlog
from quorate.registry.registry import Done

log = logging.getLogger(__name__)

_CONCURRENCY: Final = 100

Value = TypeVar("Value")
Call = Callable[[Done], None]
"""Starts something, and reports an error text or an empty string."""
Steps = Generator[Sequence[Call] | None, None, Value]
"""Yields calls to run concurrently, or None to let other work run. A failed call raises HttpError in the generator."""


def run(backlog: Backlog, steps: Steps[Value], callback: Callable[[Value | HttpError], None]) -> None:
    """Run the steps in time slices, and pass their result or error to ``callback``."""
    backlog.run(lambda: _advance(backlog, steps, callback, ""))


def _advance(backlog: Backlog, steps: Steps[Value], callback: Callable[[Value | HttpError], None], error: str) -> None:
    results: list[str] = []

    def done(result: str) -> None:
        results.append(result)
        if len(results) >= len(calls):
            backlog.run(lambda: _advance(backlog, steps, callback, max(results)))

    try:
        calls = (steps.throw(HttpError(500, error)) if error else next(steps)) or ()
        for call in calls:
            call(done)
        if not calls:
            done("")
    except StopIteration as end:
        callback(end.value)
    except HttpError as failure:
        callback(failure)
    except Exception:
        # A bug fails only this operation.
        log.exception("a snapshot operation failed")
        callback(HttpError(500, "Internal Server Error"))


def in_batches(calls: Iterable[Call], size: int = _CONCURRENCY) -> Steps[None]:
    """Run the calls, ``size`` at a time."""
    rest = iter(calls)
    while batch := list(islice(rest, size)):
        yield batch
