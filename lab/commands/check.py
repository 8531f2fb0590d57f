"""``python -m lab check HISTORY --model MODEL``: checks a recorded history against a consistency model.

It reads Quorate's JSON lines and Jepsen's EDN. If the history is valid, the output is one line. Otherwise it also has
the counterexample, or what was still undecided at the time limit.
"""

import argparse
import json
import time
from pathlib import Path
from typing import Any

from lab.checkers.history_reader import read_history
from lab.checkers.table import CHECKERS, Options, check_history
from lab.checkers.values import ANY
from quorate.cli import output
from quorate.errors import UsageError

_DEFAULT_TIME_LIMIT = 60.0


def add_arguments(parser: argparse.ArgumentParser) -> None:
    models = "; ".join(f"{name}: {purpose}" for name, (purpose, _) in CHECKERS.items())
    parser.add_argument(
        "history", metavar="HISTORY", type=Path, help="a file of JSON lines, a JSON array, or Jepsen's EDN"
    )
    parser.add_argument(
        "--model", metavar="MODEL", help=f"the consistency model (default: the one named in the file). {models}"
    )
    parser.add_argument(
        "--time-limit",
        metavar="SECONDS",
        type=float,
        default=_DEFAULT_TIME_LIMIT,
        help=f"give up after this long (default: {_DEFAULT_TIME_LIMIT:g})",
    )
    parser.add_argument("--html", metavar="FILE", type=Path, help="write a diagram of the counterexample to this file")
    output.add_argument(parser)
    parser.add_argument("--initial", metavar="VALUE", help="the initial state: a JSON value, or `any` if it is unknown")
    parser.add_argument(
        "--null-unknown",
        action="store_true",
        help="treat a read of null as unknown (default: it means that no value exists)",
    )
    parser.add_argument("--reads", action="store_true", help="also check znode reads against the order of writes")
    parser.add_argument(
        "--independent",
        action=argparse.BooleanOptionalAction,
        default=None,
        help="values are Jepsen's [key value] pairs (default: detect)",
    )


def run(arguments: argparse.Namespace) -> int:
    """Return 0 if the history satisfies the model, or 1 if it does not or the result is undecided."""
    if not 0 < arguments.time_limit <= 1e6:
        raise UsageError("the time limit must be a positive number of seconds")
    model: str | None = arguments.model
    if model is not None and model not in CHECKERS:
        raise UsageError(f"no model {model!r}, expected one of {', '.join(CHECKERS)}")
    file: Path = arguments.history
    try:
        history = read_history(file, independent=arguments.independent)
    except OSError as error:
        raise UsageError(f"{file}: {error.strerror or error}") from None
    options = Options(arguments.time_limit, _initial(arguments.initial), arguments.reads, arguments.null_unknown)
    began = time.perf_counter()
    report = check_history(history, model, options)
    seconds = time.perf_counter() - began
    text = f"{file}: {report.summary}, checked in {seconds:.2f} s\n" + (report.details and f"\n{report.details}")
    if arguments.html is not None and report.page is not None:
        arguments.html.write_text(report.page, encoding="utf-8")
        text += f"\ndrawn in {arguments.html}\n"
    if arguments.json:
        fields = {"outcome": report.outcome, "summary": report.summary, "explanation": report.details or None}
        output.print_json({"file": str(file), **fields, "seconds": seconds})
    else:
        output.print_text(text)
    return 0 if report.outcome == "ok" else 1


def _initial(text: str | None) -> Any:
    if text is None:
        return None
    if text == "any":
        return ANY
    try:
        return json.loads(text)
    except ValueError, RecursionError:
        raise UsageError(f'the initial state {text!r} is not JSON, expected a value such as 0 or "a", or any') from None
