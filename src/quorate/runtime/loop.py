"""The main loop of a server process: uvloop, signal handling, graceful shutdown and the exit status."""

import asyncio
import gc
import logging
import os
import signal
from collections.abc import Callable
from typing import Any

from quorate.common import internal_errors
from quorate.common.time_units import SECOND
from quorate.runtime.net.asyncio_environment import AsyncioEnvironment
from quorate.runtime.process import syscalls
from quorate.runtime.process.sd_notify import FAULTS, ServiceManager

_log = logging.getLogger(__name__)

Stopped = Callable[[], None]
Stopper = Callable[[Stopped], None]
"""Starts a graceful shutdown, and calls its argument when everything has stopped."""

SIGNALS = (signal.SIGTERM, signal.SIGINT)
STOP_TIMEOUT = 10 * SECOND

_GC_THRESHOLDS = (10_000, 1_000, 1_000_000)
"""The garbage collector's thresholds.

The objects that exist by the million (znodes, sessions) form no cycles, but a full collection must visit them all,
which pauses the process for a second per million znodes. So young objects are collected occasionally, and old ones
practically never. The first threshold limits the pause for young objects: 200,000 of them can take 100 ms. That
threshold counts allocations minus deallocations. So if new objects replace old ones, the number of young objects can
reach several times the threshold.
"""


def run(main: Callable[[AsyncioEnvironment], Stopper], stop_timeout_s: float = STOP_TIMEOUT / SECOND) -> int:
    """Run a server until SIGTERM, SIGINT or ``environment.end``, shut it down, and return the exit status.

    Args:
        main: Starts the server and returns its stop function. Its exceptions propagate after the loop is closed.
        stop_timeout_s: If shutdown takes longer, or a second signal arrives, the process exits at once with status 1.
    """
    syscalls.raise_file_limit()
    if missing := syscalls.missing():
        _log.info("this Python or this system lacks %s; fallbacks are in use", ", ".join(missing))
    gc.set_threshold(*_GC_THRESHOLDS)
    loop = _new_event_loop()
    loop.set_exception_handler(log_failure)
    asyncio.set_event_loop(loop)
    environment = _environment(loop)
    environment.manager = manager = ServiceManager(environment)
    status = 0
    stopping = False
    stop: Stopper | None = None

    def end(with_status: int) -> None:
        nonlocal status, stopping
        if with_status:
            status = with_status
        if stopping:
            return
        stopping = True
        if stop is None:  # still inside main
            loop.call_soon(begin)
        else:
            begin()

    def begin() -> None:
        assert stop is not None
        loop.call_later(stop_timeout_s, give_up, f"shutdown did not complete within {stop_timeout_s:g} s")
        try:
            stop(loop.stop)
        except Exception:
            _log.exception("the stop failed")
            give_up("the stop failed")

    def give_up(why: str) -> None:
        nonlocal status
        _log.error("exiting immediately: %s", why)
        status = status or 1
        loop.stop()

    def signalled(number: signal.Signals) -> None:
        if environment.stop_signal:
            give_up(f"second signal ({number.name})")
        else:
            _log.info("%s: stopping", number.name)
            environment.stop_signal = number
            end(0)

    def listen() -> None:
        for number in SIGNALS:
            loop.add_signal_handler(number, signalled, number)
        for number in early:
            signalled(number)

    # Collect the signals that arrive before the loop runs, because the loop would lose them.
    early: list[signal.Signals] = []
    before: dict[signal.Signals, Any] = {}
    environment.ended = end
    try:
        for number in SIGNALS:
            before[number] = signal.signal(number, lambda number, _: early.append(signal.Signals(number)))
        loop.call_soon(listen)
        gc.disable()  # recovery creates only long-lived objects
        try:
            stop = main(environment)
        finally:
            gc.enable()
        gc.freeze()
        with internal_errors.counted(loop.call_soon_threadsafe):
            loop.run_forever()
    finally:
        manager.close()
        _end_tasks(loop)
        asyncio.set_event_loop(None)
        loop.close()
        for number, handler in before.items():
            signal.signal(number, handler)
    return status


def _new_event_loop() -> asyncio.AbstractEventLoop:
    try:
        import uvloop
    except ImportError:
        # The servers require uvloop. Only the outbox relay and the recovery daemon can start without it.
        return asyncio.new_event_loop()
    return uvloop.new_event_loop()


def _end_tasks(loop: asyncio.AbstractEventLoop) -> None:
    """Cancel all tasks, such as connection attempts and the starts of scripts, and run the loop until they have ended.

    The loop runs at least once, so that closing sockets send their queued data.
    """
    while True:
        # A timer or a callback may have started another task in the previous iteration.
        for task in asyncio.all_tasks(loop):
            task.cancel()
        loop.call_soon(loop.stop)
        loop.run_forever()
        if not asyncio.all_tasks(loop):
            return


def _environment(loop: asyncio.AbstractEventLoop) -> AsyncioEnvironment:
    if FAULTS not in os.environ:
        return AsyncioEnvironment(loop)
    from quorate.runtime.net.faults import FaultyEnvironment

    return FaultyEnvironment(loop)


def log_failure(loop: asyncio.AbstractEventLoop, context: dict[str, object]) -> None:
    """An exception handler for an event loop. It logs the failure of a callback as an internal error."""
    error = context.get("exception")
    _log.error(
        "%s", context.get("message", "a callback failed"), exc_info=error if isinstance(error, BaseException) else None
    )
