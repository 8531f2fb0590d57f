"""Measures how long each participant takes for each phase, and creates OpenTelemetry spans if tracing is on.

``measured`` times each request to a participant or to the log (``orders: prepare``, ``log: decide``), including
concurrent ones. It does not see the statements that a participant sends to its database.

The logger ``quorate.transactions`` puts the transaction's id in the field ``gtid``. It logs aborts at INFO, and unknown
outcomes and unreachable participants at WARNING. A message at ERROR means that an operator must follow
docs/servers/runbook.md.
"""

import time
from functools import lru_cache

from quorate.transactions.metrics import Metrics
from quorate.transactions.protocol.flow import Flow, Value
from quorate.transactions.tracing import Trace

PHASES = ("prepare", "decide", "commit", "rollback", "one phase")
LOG = "log"


@lru_cache
def _phase_of(point: str) -> tuple[str, str] | None:
    """Return the phase and the participant that a step's name refers to, or None if it is not a phase."""
    owner, _, what = point.rpartition(": ")
    if what not in PHASES:
        return None
    return what, "" if what == "decide" and owner == LOG else owner


def measured(metrics: Metrics, trace: Trace | None, point: str, step: Flow[Value]) -> Flow[Value]:
    """Run a step, and measure it if it is a phase. ``trace`` is None if the application does not trace."""
    phase = _phase_of(point)
    if phase is None:
        return (yield from step)
    span = None if trace is None else trace.phase(*phase)
    started = time.perf_counter()
    try:
        value = yield from step
    except BaseException as error:
        if span is not None:
            span.ended(None, error)
        raise
    finally:
        metrics.phase(*phase, time.perf_counter() - started)
    if span is not None:
        span.ended(value, None)
    return value
