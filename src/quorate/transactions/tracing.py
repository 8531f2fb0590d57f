"""OpenTelemetry spans, if the application traces.

There is one span for each transaction, in the context of its creator, with a child span for each phase of each
participant.

This module does not import OpenTelemetry, because an application that traces has already imported it. One that does not
trace pays one dictionary lookup per transaction.

The attributes follow OpenTelemetry's conventions where there are any: ``quorate.gtid``, ``quorate.participant``,
``quorate.phase`` and ``quorate.outcome``. The outcome of a transaction is committed, aborted, in doubt, not yet applied
or heuristic. The outcome of a prepare is yes, read only or no.
"""

import sys
from enum import Enum
from typing import Any

_API = "opentelemetry.trace"
_SCOPE = "quorate.transactions"


class Trace:
    """The span of one transaction, which is the current span between ``enter`` and ``leave``."""

    def __init__(self, api: Any, tracer: Any, gtid: str) -> None:
        self._api = api
        self._tracer = tracer
        self._gtid = gtid
        self._token: Any = None
        self._span = tracer.start_span("transaction", attributes={"quorate.gtid": gtid})
        # Passed to every child span, because they may start in other threads and tasks.
        self._context = api.set_span_in_context(self._span)

    def enter(self) -> None:
        """Make this span the parent of the spans that the application creates in the transaction."""
        self._token = _contexts().attach(self._context)

    def leave(self) -> None:
        token, self._token = self._token, None
        if token is not None:
            _contexts().detach(token)

    def phase(self, phase: str, participant: str) -> Span:
        attributes = {"quorate.gtid": self._gtid, "quorate.phase": phase}
        name = phase
        if participant:
            attributes["quorate.participant"] = participant
            name = f"{phase} {participant}"
        kind = self._api.SpanKind.CLIENT
        return Span(self._api, self._tracer.start_span(name, context=self._context, kind=kind, attributes=attributes))

    def ended(self, outcome: str, error: BaseException | None) -> None:
        """End the span. A second call does nothing."""
        if self._span is None:
            return
        self._span.set_attribute("quorate.outcome", outcome)
        _end(self._api, self._span, error)
        self._span = None


class Span:
    """The span of one phase of one participant."""

    def __init__(self, api: Any, span: Any) -> None:
        self._api = api
        self._span = span

    def ended(self, result: Any, error: BaseException | None) -> None:
        if isinstance(result, Enum):
            self._span.set_attribute("quorate.outcome", str(result.value))
        _end(self._api, self._span, error)


def trace_of(gtid: str) -> Trace | None:
    """Start the trace of a transaction, or return None if tracing is off."""
    api: Any = sys.modules.get(_API)
    if api is None:
        return None
    provider = api.get_tracer_provider()
    if isinstance(provider, (api.ProxyTracerProvider, api.NoOpTracerProvider)):
        # The API is imported, perhaps by a library, but no provider is configured.
        return None
    return Trace(api, provider.get_tracer(_SCOPE), gtid)


def _contexts() -> Any:
    # The API package always imports this module.
    return sys.modules["opentelemetry.context"]


def _end(api: Any, span: Any, error: BaseException | None) -> None:
    if error is not None:
        span.record_exception(error)
        span.set_status(api.Status(api.StatusCode.ERROR, f"{type(error).__name__}: {error}"))
    span.end()
