"""The verdict on a Python exception. As ``sitecustomize``, it reports the exception that ends a process.

The command's Python may be an older one without Quorate, so this imports only the standard library.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress

CLIENTS = ("aiokafka", "confluent_kafka", "consul", "kafka", "kazoo", "redis", "valkey", "quorate")
"""The installed packages whose own assertions are errors of a client, and no verdict of the test."""


def classify(error: BaseException, assertions: tuple[type[BaseException], ...] = (AssertionError,)) -> tuple[str, str]:
    """Return the name of the ``Ending`` for the exception that has ended a test, and its description."""
    involved = _leaves(error)
    for one in involved:
        involved += [cause for cause in _leaves(one.__cause__ or one.__context__) if cause not in involved]
    wrong = [one for one in involved if _is_assertion(one, assertions)]
    if not wrong:
        return "ERROR", _describe(error)
    others = [one for one in involved if one not in wrong]
    if others:
        return "UNCLASSIFIED", f"{_describe(wrong[0])}\nIt came with another exception: {_describe(others[0])}"
    return "ASSERTION_FAILED", _describe(wrong[0])


def _describe(error: BaseException) -> str:
    return f"{type(error).__name__}: {error}" if str(error) else type(error).__name__


def _leaves(error: BaseException | None) -> list[BaseException]:
    if type(error).__name__.endswith("ExceptionGroup"):
        return [leaf for member in getattr(error, "exceptions", ()) for leaf in _leaves(member)]
    return [] if error is None else [error]


def _is_assertion(error: BaseException, assertions: tuple[type[BaseException], ...]) -> bool:
    trace, path = error.__traceback__, ""
    while trace is not None:
        path, trace = trace.tb_frame.f_code.co_filename, trace.tb_next
    return isinstance(error, assertions) and not any(f"-packages/{name}/" in path for name in CLIENTS)


def _install() -> None:
    # This module hides the installation's own sitecustomize, so it runs that.
    sys.path[:] = [path for path in sys.path if path != os.path.dirname(__file__)]
    this = sys.modules.pop(__name__)
    with suppress(ImportError):
        __import__(__name__)
    sys.modules.setdefault(__name__, this)
    previous, pid = sys.excepthook, os.getpid()
    if os.environ.setdefault("QUORATE_EXPLORE_SCRIPT", str(pid)) != str(pid):
        return  # A script has started this process, so it is a worker.
    path = f"{os.environ.get('QUORATE_EXPLORE_REPORTS')}/{pid}.{os.getppid()}.uncaught"

    def report(text: str) -> None:
        with suppress(OSError), open(path, "wb") as file:
            file.write(text.encode(errors="replace"))

    def hook(kind: type[BaseException], error: BaseException, trace: object) -> None:
        if os.getpid() == pid:
            report("\n".join(classify(error)))
        previous(kind, error, error.__traceback__)

    report("")
    sys.excepthook = hook


if __name__ == "sitecustomize":
    _install()
