"""The checkers by model name, for ``python -m lab check`` and for tests that take the name from a history.

To add a checker other than linearizability, pass ``findings`` a function that returns one sentence per finding.
"""

import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from lab.checkers import kafka, linearizability, list_append, zookeeper
from lab.checkers.fifo import Queue
from lab.checkers.history import History
from lab.checkers.linearizability import Conclusion
from lab.checkers.lock import Lock
from lab.checkers.models import KeyValue, Model, Register
from lab.checkers.registers import Registers
from lab.checkers.timeline import html_page, text_report
from lab.checkers.values import ANY, show
from lab.checkers.znode import Znode
from quorate.errors import UsageError


@dataclass(slots=True, eq=False)
class Options:
    """The options of a check.

    Attributes:
        time_limit: The limit in seconds, or None for no limit.
        initial: The initial state, or ANY if it is unknown.
        reads: True to check the reads of the znode model too.
        null_unknown: True if a read that returned null reveals nothing.
        clock: The clock for the time limit.
    """

    time_limit: float | None = None
    initial: Any = None
    reads: bool = False
    null_unknown: bool = False
    clock: Callable[[], float] = time.monotonic


class Report:
    """The result of a check.

    It has a one-sentence ``summary``, readable ``details`` (or ""), and the same as an HTML ``page``.
    """

    def __init__(self, outcome: Conclusion, summary: str, details: str = "", page: str | None = None) -> None:
        self.outcome: Conclusion = outcome
        self.summary = summary
        self.details = details
        self.page = page


Checker = Callable[[History, Options], Report]


def linearizable(make: Callable[[Options], Model]) -> Checker:
    """Return a linearizability checker for the model that ``make`` builds from the options."""

    def check(history: History, options: Options) -> Report:
        model = make(options)
        model.null_unknown = options.null_unknown
        verdict = linearizability.check(history, model, time_limit=options.time_limit, clock=options.clock)
        summary = f"{_count(len(history.operations), 'operation')} on {_count(verdict.keys, 'key')}"
        if verdict.failure is not None:
            key = verdict.failure.key
            where = "" if key is None else f": no order of the operations on {show(key)} explains them"
            return Report(
                "violation", f"not linearizable{where}", text_report(verdict.failure), html_page(verdict.failure)
            )
        if verdict.outcome == "unknown":
            keys = ", ".join(show(key) for key in verdict.undecided[:5] if key is not None)
            more = len(verdict.undecided) - 5
            named = f" ({keys}{f' and {more} more' if more > 0 else ''})" if keys else ""
            return Report(
                "unknown",
                f"undecided: {verdict.reason}, with {len(verdict.undecided)} of {_count(verdict.keys, 'key')}{named} "
                "still open",
            )
        return Report("ok", f"linearizable: {summary}")

    return check


def findings(check: Callable[[History], list[str]]) -> Checker:
    """Return a checker for a function that returns one sentence per finding."""

    def check_history(history: History, options: Options) -> Report:
        if options.initial is not None or options.reads or options.null_unknown:
            raise UsageError("this model takes no initial state and no option for reads")
        problems = check(history)
        if problems:
            return Report("violation", f"{_count(len(problems), 'finding')}", "".join(f"{w}\n" for w in problems))
        return Report("ok", f"no violation found: {len(history.operations):,} operations")

    return check_history


def _count(number: int, noun: str) -> str:
    return f"{number:,} {noun}{'' if number == 1 else 's'}"


def _without_state(make: Callable[[], Model]) -> Callable[[Options], Model]:
    def create_model(options: Options) -> Model:
        if options.initial is not None:
            raise UsageError("this model takes no initial state")
        return make()

    return create_model


def _without_reads(make: Callable[[Options], Model]) -> Checker:
    checker = linearizable(make)

    def check(history: History, options: Options) -> Report:
        if options.reads:
            raise UsageError("only the znode model has an option for reads")
        return checker(history, options)

    return check


CHECKERS: Final[dict[str, tuple[str, Checker]]] = {
    "register": ("one value, read and written", _without_reads(lambda o: Register(initial=o.initial))),
    "cas-register": (
        "a register with compare-and-set",
        _without_reads(lambda o: Register(cas=True, initial=o.initial)),
    ),
    "kv": (
        "keys with get, put, append, delete and cas, with or without versions",
        _without_reads(lambda o: KeyValue(o.initial)),
    ),
    "registers": ("several registers, read and written at once", _without_reads(lambda o: Registers(o.initial))),
    "queue": ("first in, first out", _without_reads(_without_state(Queue))),
    "lock": ("one holder at a time, growing fencing tokens", _without_reads(_without_state(Lock))),
    "list-append": ("transactions of reads and appends: strictly serializable", findings(list_append.check)),
    "kafka": ("Kafka's producer and consumer guarantees", findings(kafka.check)),
    "zookeeper": ("ZooKeeper's client guarantees", findings(zookeeper.check)),
    "znode": ("writes to each ZooKeeper node", linearizable(lambda o: Znode(o.initial, reads=o.reads))),
}
"""The description and the checker of each model name."""


def check_history(history: History, model: str | None = None, options: Options | None = None) -> Report:
    """Check a history.

    Args:
        history: The operations.
        model: A key of ``CHECKERS``. The default is the model that the history names.
        options: The options of the check.

    Raises:
        UsageError: The model is missing or unknown, or does not support the history or the options.
    """
    name = model or history.model
    if name is None:
        raise UsageError("the history names no model, so one must be given")
    if name not in CHECKERS:
        raise UsageError(f"no model {name!r}, expected one of {', '.join(CHECKERS)}")
    return CHECKERS[name][1](history, options or Options())


__all__ = ["ANY", "CHECKERS", "Checker", "Conclusion", "Options", "Report", "check_history", "findings", "linearizable"]
