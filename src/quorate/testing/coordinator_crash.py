"""Kills a program at a chosen step of its two-phase commit coordinator.

The coordinator runs in the user's process and needs no cluster, so the supervisor's rules cannot reach it.

A crash has these results, where ``NAME`` is the name of a participant:

* ``NAME: prepare``: recovery rolls the transaction back after its timeout.
* ``log: decide``: with ``before``, recovery rolls the transaction back after its timeout. With ``after``, recovery
  commits it.
* ``NAME: commit`` and ``NAME: rollback``: recovery commits or rolls back the remaining participants too.
* ``NAME: one phase``: the transaction has only one participant. With ``after``, the transaction is committed. With
  ``before``, it is not.

Participants work in parallel, so the other participants may be at an earlier or a later step when the process is
killed.
"""

import asyncio
import importlib.util
import inspect
import multiprocessing
import os
import signal
import sys
from collections.abc import Callable
from fnmatch import fnmatchcase
from itertools import count
from multiprocessing.connection import Connection
from typing import Any, NamedTuple

from quorate.errors import UsageError
from quorate.runtime import real_clock
from quorate.runtime.process import interpreter


class _Source(NamedTuple):
    """The location of a function. With pytest's ``--import-mode=importlib``, its module has no importable name."""

    module: str
    file: str
    name: str

    def load(self) -> Any:
        try:
            module = importlib.import_module(self.module)
        except ImportError:
            spec = importlib.util.spec_from_file_location(self.module, self.file)
            assert spec is not None
            assert spec.loader is not None
            module = sys.modules[self.module] = importlib.util.module_from_spec(spec)
            spec.loader.exec_module(module)
        return getattr(module, self.name)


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
        program: A function or coroutine function at the top level of a module. It must pass ``watch`` to its
            ``Coordinator``.
        *arguments: Its arguments, which are pickled.
        before: The step before which the process dies, such as ``log: decide``. It is a shell pattern.
        after: The process dies after this step has succeeded. Use it instead of ``before``.
        skip: The number of matching steps to let pass before the crash.
        timeout: The seconds that the program may take to reach the step.

    Raises:
        AssertionError: The program did not reach the step.
        UsageError: An argument is invalid.

    Example:
        ```python
        import os

        from quorate.testing import crash_coordinator
        from quorate.transactions import Postgres
        from quorate.transactions.sync import Coordinator

        def sell(watch):
            stock = Postgres("stock", os.environ["DATABASE_URL"])
            with Coordinator(stock, [], space="shop", watch=watch) as coordinator, coordinator.transaction() as tx:
                tx.enlist(stock).execute("update stock set units = units - 1")

        if __name__ == "__main__":
            # A transaction with only one participant commits in one phase.
            crash_coordinator(sell, before="stock: one phase")
        ```
    """
    if bool(before) == bool(after) or skip < 0:
        raise UsageError("crash_coordinator expects either `before` or `after`, and a `skip` from 0 up")
    if not inspect.isfunction(program) or "." in program.__qualname__ or program.__name__ == "<lambda>":
        raise UsageError(f"the program is {program!r}, expected a function at the top level of a module")
    source = _Source(program.__module__, inspect.getfile(sys.modules[program.__module__]), program.__name__)
    moment, step = ("before", before) if before else ("after", after)
    context = multiprocessing.get_context("spawn")
    ours, theirs = context.Pipe(duplex=False)
    process = context.Process(target=_run, args=(theirs, moment, step, skip, source, arguments))
    with ours:
        with theirs, interpreter.safe_path():
            process.start()
        try:
            failure = _await_crash(ours, timeout)
        finally:
            process.kill()
            process.join()
    if failure:
        raise AssertionError(f"the crash {moment} `{step}` never fired: {failure}")


def _await_crash(reports: Connection, timeout: float) -> str | None:
    """Return None when the program crashes, or else the reason why it does not."""
    steps: dict[str, None] = {}
    deadline = real_clock.monotonic() + timeout
    ending = f"the program still ran at the timeout of {timeout:g} s"
    try:
        while (left := deadline - real_clock.monotonic()) > 0 and reports.poll(left):
            kind, text = reports.recv()
            if kind == "crash":
                return None
            if kind == "end":
                ending = f"the program {text}"
                break
            steps[text] = None
    except EOFError:
        ending = "the process ended (its standard error may have the reason)"
    return f"{ending}, after these steps: {', '.join(steps) or 'none'}"


def _run(
    reports: Connection, moment: str, step: str, skip: int, source: _Source, arguments: tuple[object, ...]
) -> None:
    """Run the program, and report each step, and then the crash or the end."""
    from quorate.transactions.protocol.flow import MethodPoint

    matches = count()

    def watch(when: str, name: str) -> None:
        if not isinstance(name, MethodPoint):
            return
        if when == moment and fnmatchcase(name, step) and next(matches) == skip:
            reports.send(("crash", ""))
            os.kill(os.getpid(), signal.SIGKILL)
        reports.send(("step", str(name)))

    try:
        if inspect.iscoroutine(result := source.load()(*arguments, watch=watch)):
            asyncio.run(result)
        reports.send(("end", "returned"))
    except Exception as error:
        reports.send(("end", f"raised {error!r}"))
