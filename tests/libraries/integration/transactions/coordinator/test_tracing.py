"""Tracing is optional. Each test needs a new process, whose imports and tracer provider are untouched."""

import subprocess
import sys
from pathlib import Path

import pytest
from tests.support.limits import TIMEOUT_S

pytestmark = pytest.mark.slow

WITHOUT_TRACING = """
import sys
from tests.libraries.unit.transactions.memory import MemoryLog
from tests.libraries.unit.transactions.fake_participant import FakeParticipant
from quorate.transactions import sync
one, other = FakeParticipant("one"), FakeParticipant("other")
with sync.Coordinator(MemoryLog(), [one, other], sweep_every=None) as coordinator:
    with coordinator.transaction() as tx:
        tx.enlist(one)
        tx.enlist(other)
assert list(one.outcomes) == [tx.gtid]
print(sorted(name for name in sys.modules if name.startswith(("opentelemetry", "prometheus_client"))))
"""


def test_telemetry_packages_are_not_imported_unless_used() -> None:
    root = Path(__file__).parents[5]
    done = subprocess.run(
        [sys.executable, "-c", WITHOUT_TRACING],
        cwd=root,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
    )
    assert (done.returncode, done.stdout) == (0, "[]\n"), done.stderr


WITHOUT_PROVIDER = """
from opentelemetry import trace
from quorate.transactions import tracing
assert tracing.trace_of("x") is None
trace.set_tracer_provider(trace.NoOpTracerProvider())
assert tracing.trace_of("x") is None
"""


def test_no_spans_without_provider() -> None:
    subprocess.run([sys.executable, "-c", WITHOUT_PROVIDER], check=True, timeout=TIMEOUT_S)
