"""The slice of a matrix that stays in CI has each value of each dimension."""

import pytest
from tests.support.matrices import sliced

pytestmark = pytest.mark.slow


def test_diagonal_stays_and_all_other_cases_are_marked_soak() -> None:
    names, cases = sliced(client=["a", "b", "c"], fault=["kill", "pause"]).args
    assert names == ("client", "fault")
    assert len({case.values for case in cases}) == 6
    assert [case.values for case in cases if not case.marks] == [("a", "kill"), ("b", "pause"), ("c", "kill")]
    assert {mark.name for case in cases for mark in case.marks} == {"soak"}
