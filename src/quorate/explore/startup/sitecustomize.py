"""The verdict on a Python exception. As ``sitecustomize``, it reports the exception that ends a process.

The command's Python may be an older one without Quorate, so this imports only the standard library.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress

CLIENTS = ("aiokafka", "confluent_kafka", "consul", "kafka", "kazoo", "redis", "valkey", "quorate")
"""The packages whose own assertions are errors of a client, and no verdict of the test."""


def classify(error: BaseException, assertions: tuple[type[BaseException], ...] = (AssertionError,)) -> tuple[str, str]:
    """Return the name of the ``Ending`` for the exception that has ended a test, and its description."""
    wrong = [one for one in _leaves(error) if _is_assertion(one, assertions)]
    if not wrong:
        return "ERROR", _describe(error)
    involved = _leaves(error)
    for one in involved:
        if not _is_assertion(one, assertions):
            return "UNCLASSIFIED", f"{_describe(wrong[0])}\nIt came with another exception: {_describe(one)}"
        involved += [cause for cause in _leaves(one.__cause__ or one.__context__) if cause not in involved]
    return "ASSERTION_FAILED", _describe(wrong[0])


def _describe(error: BaseException) -> str:
    return f"{type(error).__name__}: {error}" if str(error) else type(error).__name__


def _leaves(error: BaseException | None) -> list[BaseException]:
    if type(error).__name__.endswith("ExceptionGroup"):
        return [leaf for member in getattr(error, "exceptions", ()) for leaf in _leaves(member)]
    return [] if error is None else [error]


def _is_assertion(error: BaseException, assertions: tuple[type[BaseException], ...]) -> bool:
    trace = error.__traceback__
    while trace is not None and trace.tb_next is not None:
        trace = trace.tb_next
    package = trace.tb_frame.f_globals.get("__name__", "").partition(".")[0] if trace else ""
    return isinstance(error, assertions) and package not in CLIENTS


def _install() -> None:
    # This module hides the installation's own sitecustomize, so it runs that.
    sys.path[:] = [path for path in sys.path if path != os.path.dirname(__file__)]
    this = sys.modules.pop(__name__)
    with suppress(ImportError):
        __import__(__name__)
    sys.modules.setdefault(__name__, this)
    if os.environ.get("QUORATE_EXPLORE_SCRIPT"):
        return  # A script has started this process, so it is a worker.
    folder, previous, pid = os.environ.get("QUORATE_EXPLORE_REPORTS"), sys.excepthook, os.getpid()

    def report(text: str) -> None:
        with suppress(OSError), open(f"{folder}/{pid}.uncaught", "wb") as file:
            file.write(text.encode(errors="replace"))

    def hook(kind: type[BaseException], error: BaseException, trace: object) -> None:
        if os.getpid() == pid:
            report("\n".join(classify(error)))
        previous(kind, error, error.__traceback__)

    os.environ["QUORATE_EXPLORE_SCRIPT"] = str(pid)
    report("")
    sys.excepthook = hook


if __name__ == "sitecustomize":
    _install()
