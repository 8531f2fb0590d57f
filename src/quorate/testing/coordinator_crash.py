"""Kills a program at a chosen step of its two-phase commit coordinator.

The coordinator runs in the user's process and needs no cluster, so the supervisor's rules cannot reach it.
"""

import multiprocessing
import os
import signal
from collections.abc import Callable
from fnmatch import fnmatchcase
from itertools import count
from multiprocessing.connection import Connection

from quorate.errors import UsageError


def crash_coordinator(
    program: Callable[..., object],
    *arguments: object,
    before: str = "",
    after: str = "",
    skip: int = 0,
    timeout: float = 120.0,
) -> None:
    """Call ``program(*arguments, watch=hook)`` in a new process, and kill it with SIGKILL at a step.

    Args:
        program: A function at the top level of a module. It must pass ``watch`` to its ``Coordinator``.
        *arguments: Its arguments, which are pickled.
        before: The step before which the process dies, such as ``log: decide``. It is a shell pattern.
        after: The step after whose success it dies, instead of ``before``.
        skip: The number of matching steps that pass first.
        timeout: The seconds that the program may take to reach the step.

    Raises:
        AssertionError: The program did not reach the step.
        UsageError: An argument is invalid.
    """
    if bool(before) == bool(after) or skip < 0:
        raise UsageError("crash_coordinator expects either `before` or `after`, and a `skip` from 0 up")
    moment, step = ("before", before) if before else ("after", after)
    context = multiprocessing.get_context("spawn")
    ours, theirs = context.Pipe(duplex=False)
    process = context.Process(target=_run, args=(theirs, moment, step, skip, program, arguments))
    with ours:
        with theirs:
            process.start()
        try:
            failure = ours.recv() if ours.poll(timeout) else f"the program did not reach it within {timeout:g} s"
        except EOFError:
            failure = "the process ended; its standard error may have the reason"
        finally:
            process.kill()
            process.join()
    if failure:
        raise AssertionError(f"the crash {moment} `{step}` never fired: {failure}")


def _run(
    result: Connection, moment: str, step: str, skip: int, program: Callable[..., object], arguments: tuple[object, ...]
) -> None:
    """Run the program. Send "" just before the crash, or else the reason why there was none."""
    seen: dict[str, None] = {}
    matches = count()

    def watch(when: str, name: str) -> None:
        seen[name] = None
        if when == moment and fnmatchcase(name, step) and next(matches) == skip:
            result.send("")
            os.kill(os.getpid(), signal.SIGKILL)

    try:
        program(*arguments, watch=watch)
        ending = "returned"
    except Exception as error:
        ending = f"raised {error!r}"
    result.send(f"the program {ending}, after these steps: {', '.join(seen) or 'none'}")
