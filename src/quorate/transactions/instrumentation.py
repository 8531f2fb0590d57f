"""Measures how long each participant takes for each phase, and creates OpenTelemetry spans if tracing is on.

``observed`` wraps a flow and times each request to a participant or to the log (``orders: prepare``, ``log: decide``),
including concurrent ones. It does not see the statements that a participant sends to its database.
"""

import time
from functools import lru_cache

from quorate.transactions.metrics import Metrics
from quorate.transactions.protocol.flow import All, Call, Flow, Value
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


def observed(flow: Flow[Value], metrics: Metrics, trace: Trace | None) -> Flow[Value]:
    """Wrap a flow so that its phases are measured. ``trace`` is None if the application does not trace."""
    try:
        step = next(flow)
        while True:
            phase = None
            if type(step) is All:
                step.flows = [observed(one, metrics, trace) for one in step.flows]
            elif type(step) is Call and (phase := _phase_of(step.point)) is not None:
                span = None if trace is None else trace.phase(*phase)
                started = time.perf_counter()
            try:
                value = yield step
            except BaseException as error:
                if phase is not None:
                    metrics.phase(*phase, time.perf_counter() - started)
                    if span is not None:
                        span.ended(None, error)
                if not isinstance(error, Exception):
                    # The flow is being closed or cancelled.
                    raise
                step = flow.throw(error)
            else:
                if phase is not None:
                    metrics.phase(phase[0], phase[1], time.perf_counter() - started)
                    if span is not None:
                        span.ended(value, None)
                step = flow.send(value)
    except StopIteration as end:
        found: Value = end.value
        return found
    finally:
        flow.close()
