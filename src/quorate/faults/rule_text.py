"""The message that tells a user that a rule never fired, and which requests came nearest to matching it."""

from collections import Counter
from collections.abc import Iterable, Mapping
from difflib import SequenceMatcher
from fnmatch import fnmatchcase
from typing import Any, Final

from quorate.common.text_table import printable
from quorate.faults.request_log import LoggedRequest

_REQUESTS_SHOWN: Final = 8
_WIDTH: Final = 160


def never_fired(rule: Mapping[str, Any], requests: Iterable[LoggedRequest]) -> str:
    """Return the message for a rule that never fired, with the requests that came nearest to matching it.

    ``rule`` is a description from ``RuleBook``.
    """
    counts: Counter[str] = Counter()
    distances: dict[str, tuple[bool, float]] = {}
    for request in requests:
        names = {**request.names, "client": [request.client]}
        words = [request.operation, *(f"{name}={','.join(found)}" for name, found in names.items() if any(found))]
        line = printable(" ".join(words))[:_WIDTH]
        is_early = request.time * 1000 < rule["time"]
        if note := "before the rule was added" if is_early else request.fault or request.outcome:
            line += f" ({note})"
        counts[line] += 1
        if line not in distances:
            likeness = sum(_likeness(pattern, names.get(name, ())) for name, pattern in rule["patterns"].items())
            distances[line] = request.operation != rule["operation"], -likeness
    message = printable(f"the rule `{rule['service']} {rule['rule']}` never fired. The application sent ")
    if not counts:
        return f"{message}no request to {rule['service']}."
    lines = [f"{counts[line]:6} x {line}" for line in sorted(counts, key=distances.__getitem__)[:_REQUESTS_SHOWN]]
    if len(counts) > len(lines):
        lines.append(f"     and {len(counts) - len(lines)} more")
    return "\n".join([f"{message}these requests, the nearest first:", *lines])


def _likeness(pattern: str, names: Iterable[str]) -> float:
    """Return the pattern's highest similarity to any of the names, from 0 to 1. A match counts as 1."""
    ratios = (
        fnmatchcase(name, pattern) or SequenceMatcher(None, pattern[:_WIDTH], name[:_WIDTH]).ratio() for name in names
    )
    return max(ratios, default=0)
