"""Transaction spans, as recorded by the OpenTelemetry SDK."""

import asyncio
from collections.abc import Iterator, Sequence

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from tests.libraries.unit.transactions.fake_participant import NO, FakeParticipant
from tests.libraries.unit.transactions.memory import MemoryLog

from quorate import transactions
from quorate.transactions import AbortedError, Vote, sync, tracing

pytestmark = pytest.mark.slow

EXPORTER = InMemorySpanExporter()


@pytest.fixture
def exporter() -> Iterator[InMemorySpanExporter]:
    provider = trace.get_tracer_provider()
    if not isinstance(provider, TracerProvider):
        # The provider can be set only once per process.
        provider = TracerProvider()
        provider.add_span_processor(SimpleSpanProcessor(EXPORTER))
        trace.set_tracer_provider(provider)
    EXPORTER.clear()
    yield EXPORTER
    EXPORTER.clear()


def tree(spans: Sequence[ReadableSpan]) -> list[tuple[str, str, object]]:
    """Return each span's name, parent name and outcome, sorted."""
    names = {span.context.span_id: span.name for span in spans if span.context is not None}
    return sorted(
        (
            span.name,
            names.get(span.parent.span_id, "?") if span.parent else "",
            (span.attributes or {}).get("quorate.outcome", "-"),
        )
        for span in spans
    )


COMMITTED = [
    ("commit one", "transaction", "-"),
    ("commit other", "transaction", "-"),
    ("decide", "transaction", "-"),
    ("prepare one", "transaction", "yes"),
    ("prepare other", "transaction", "yes"),
    ("transaction", "request", "committed"),
]


def test_each_participant_phase_has_a_span(exporter: InMemorySpanExporter) -> None:
    one, other = FakeParticipant("one"), FakeParticipant("other")
    # Make the coordinator run these participants' calls in its thread pool.
    one.blocks = other.blocks = True
    tracer = trace.get_tracer("test")
    with sync.Coordinator(MemoryLog(), [one, other], sweep_every=None) as coordinator:
        with tracer.start_as_current_span("request"), coordinator.transaction() as tx:
            tx.enlist(one)
            tx.enlist(other)
            with tracer.start_as_current_span("work"):
                pass
        assert trace.get_current_span() is trace.INVALID_SPAN
    spans = exporter.get_finished_spans()
    assert tree(spans) == sorted([*COMMITTED, ("request", "", "-"), ("work", "transaction", "-")])
    for span in spans:
        assert span.attributes is not None
        if span.name in ("request", "work"):
            continue
        assert span.attributes["quorate.gtid"] == tx.gtid
        assert span.status.is_unset
        if span.name.startswith(("prepare", "commit")):
            phase, participant = span.name.split()
            assert (span.attributes["quorate.phase"], span.attributes["quorate.participant"]) == (phase, participant)
    by_name = {span.name: span for span in spans}
    decided = by_name["decide"]
    for name in ("prepare one", "prepare other"):
        assert (by_name[name].end_time or 0) <= (decided.start_time or 0)


def test_concurrent_async_transactions_have_separate_spans(exporter: InMemorySpanExporter) -> None:
    one, other = FakeParticipant("one"), FakeParticipant("other")

    async def move(coordinator: transactions.Coordinator, name: str) -> str:
        with trace.get_tracer("test").start_as_current_span(name):
            async with coordinator.transaction() as tx:
                await tx.enlist(one)
                await tx.enlist(other)
                await asyncio.sleep(0)
            return tx.gtid

    async def both() -> list[str]:
        async with transactions.Coordinator(MemoryLog(), [one, other], sweep_every=None) as coordinator:
            return list(await asyncio.gather(move(coordinator, "request"), move(coordinator, "request")))

    gtids = asyncio.run(both())
    spans = exporter.get_finished_spans()
    for gtid in gtids:
        mine = [span for span in spans if (span.attributes or {}).get("quorate.gtid") == gtid]
        (whole,) = (span for span in mine if span.name == "transaction")
        assert whole.parent is not None
        (request,) = (
            span for span in spans if span.context is not None and span.context.span_id == whole.parent.span_id
        )
        assert tree([*mine, request]) == sorted([*COMMITTED, ("request", "", "-")])


def test_errors_are_recorded(exporter: InMemorySpanExporter) -> None:
    one, dissenter = FakeParticipant("one"), FakeParticipant("against", NO)
    with sync.Coordinator(MemoryLog(), [one, dissenter], sweep_every=None) as coordinator:
        with pytest.raises(AbortedError):
            _move(coordinator, one, dissenter)
        found = {span.name: span for span in exporter.get_finished_spans()}
        assert tree(exporter.get_finished_spans()) == [
            ("prepare against", "transaction", "-"),
            ("prepare one", "transaction", "yes"),
            ("rollback against", "transaction", "-"),
            ("rollback one", "transaction", "-"),
            ("transaction", "", "aborted"),
        ]
        assert not found["prepare against"].status.is_ok
        assert found["prepare against"].status.description == "VotedNoError: out of stock"
        (event,) = found["prepare against"].events
        assert (event.attributes or {})["exception.message"] == "out of stock"
        assert "out of stock" in (found["transaction"].status.description or "")
        assert found["prepare one"].status.is_unset
        exporter.clear()
        with pytest.raises(ZeroDivisionError):
            _move(coordinator, one, fails=True)
        found = {span.name: span for span in exporter.get_finished_spans()}
        assert (found["transaction"].attributes or {})["quorate.outcome"] == "aborted"
        assert (found["transaction"].status.description or "").startswith("ZeroDivisionError")
        exporter.clear()
        one.vote = Vote.READ_ONLY
        _move(coordinator, one)
        assert tree(exporter.get_finished_spans()) == [
            ("prepare one", "transaction", "read only"),
            ("transaction", "", "committed"),
        ]


def _move(coordinator: sync.Coordinator, *participants: FakeParticipant, fails: bool = False) -> None:
    with coordinator.transaction() as tx:
        for participant in participants:
            tx.enlist(participant)
        if fails:
            raise ZeroDivisionError


def test_spans_end_when_commit_is_abandoned(exporter: InMemorySpanExporter) -> None:
    """The event loop shuts down during a call to a participant."""

    class Slow(FakeParticipant):
        # the method may be sync or async
        async def prepare(self, branch: transactions.Branch) -> Vote:  # type: ignore[override]
            called.set()
            await asyncio.sleep(3600)
            return Vote.YES

    async def abandon() -> None:
        coordinator = transactions.Coordinator(MemoryLog(), [slow], sweep_every=None)
        tx = coordinator.transaction(timeout=600)
        await tx.enlist(slow)
        task = asyncio.create_task(tx.commit())
        await called.wait()
        task.cancel()

    called = asyncio.Event()
    slow = Slow("slow")
    asyncio.run(abandon())
    assert tree(exporter.get_finished_spans()) == [
        ("prepare slow", "transaction", "-"),
        ("transaction", "", "in doubt"),
    ]


def test_span_is_ended_once_with_provider(exporter: InMemorySpanExporter) -> None:
    found = tracing.trace_of("x")
    assert found is not None
    found.ended("committed", None)
    found.ended("aborted", None)
    assert tree(exporter.get_finished_spans()) == [("transaction", "", "committed")]
