"""Writes a run's trace as JSON lines. Equal runs give equal bytes.

The first line is ``{"seed", "failure", "digest", "lanes", "options"}``. Each other line is one
:class:`lab.simulation.engine.trace.Event`, as ``[time, kind, where, other, text, link]``.
"""

import json
from collections.abc import Iterator

from lab.simulation.engine.result import Result


def lines(result: Result) -> Iterator[str]:
    """Yield the newline-terminated lines of a run that kept its trace."""
    assert result.trace is not None, "the run was made without a trace"
    head = {
        "seed": result.seed,
        "failure": result.failure,
        "digest": f"{result.digest:08x}",
        "lanes": list(result.lanes),
        "options": dict(result.options),
    }
    yield json.dumps(head, separators=(",", ":")) + "\n"
    for event in result.trace:
        yield json.dumps(event, separators=(",", ":")) + "\n"
