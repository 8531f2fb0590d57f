"""The linearizability checker on large generated histories."""

from itertools import count

import pytest
from tests.servers.unit.checkers.workload import KINDS, generate, model_for
from tests.support.matrices import sliced

from lab.checkers.history import History
from lab.checkers.linearizability import Verdict, check

pytestmark = pytest.mark.slow


@sliced(kind=KINDS, lost=[0.0, 0.02])
def test_ten_thousand_operations(kind: str, lost: float) -> None:
    """The bound is in search steps, a few per operation, which is more stable than seconds."""
    history = generate(kind, 1, operations=10_000, clients=20, keys=10, lost=lost)
    verdict = _bounded(history, kind)
    assert verdict.outcome == "ok"
    assert verdict.keys == 10


@sliced(kind=KINDS, lost=[0.02, 0.0])
def test_one_planted_bug_in_ten_thousand_operations(kind: str, lost: float) -> None:
    history = generate(kind, 2, operations=10_000, clients=20, keys=10, lost=lost, stale=1)
    verdict = _bounded(history, kind)
    assert verdict.outcome == "violation"
    assert verdict.failure is not None


def _bounded(history: History, kind: str) -> Verdict:
    """Check with a fake clock that gives up after about three million steps."""
    ticks = count()
    return check(history, model_for(kind), time_limit=150, clock=lambda: float(next(ticks)))
