"""Metrics and traces of a transaction: how long each participant took for each phase, and OpenTelemetry spans if the user traces.

``observed`` wraps a flow and times each request to a participant or to the log (``orders: prepare``, ``log: decide``), also
requests that run side by side. It does not see the statements that a participant sends to its own database.
"""

import time
from functools import lru_cache

from quorate.transactions.metrics import Metrics
from quorate.transactions.protocol.flow import All, Call, Flow, Value
from quorate.transactions.tracing import Trace

PHASES = ("prepare", "decide", "commit", "rollback", "one phase")
LOG = "log"


@lru_cache
def _seen(point: str) -> tuple[str, str] | None:
    """Which phase that is, and whose; None if it is none."""
    owner, _, what = point.rpartition(": ")
    if what not in PHASES:
        return None
    return what, "" if what == "decide" and owner == LOG else owner


def observed(flow: Flow[Value], metrics: Metrics, trace: Trace | None) -> Flow[Value]:
    """The same flow; its phases are seen. ``trace``: None if the program does not trace."""
    try:
        step = next(flow)
        while True:
            phase = None
            if type(step) is All:
                step.flows = [observed(one, metrics, trace) for one in step.flows]
            elif type(step) is Call and (phase := _seen(step.point)) is not None:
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
                    # it is given up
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
