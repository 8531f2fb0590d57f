"""A query that finds other rows in equal data is told apart from ordinary noise."""

import pytest
from tests.explore.support.observations import A, B, row, run

from quorate.explore.application.workload import Point, Step, Workload
from quorate.explore.common.data import DataEntry
from quorate.explore.common.footprints import Footprint
from quorate.explore.judge.noise import Noise
from quorate.explore.run.repetitions import has_unstable_query
from quorate.explore.run.runner import Recording

ITEMS = frozenset([("postgres", "items")])
UPDATE = Step(Point("web", "postgres", "UPDATE", "items"), 1, Footprint(ITEMS, ITEMS), digest=0)


def select(digest: int) -> Step:
    return Step(Point("web", "postgres", "SELECT", "items"), 1, Footprint(ITEMS), digest=digest)


def recording(steps: list[Step], entry: DataEntry) -> Recording:
    return Recording(Workload(("quote",), steps), run("quote", entry), None)


@pytest.mark.parametrize(
    ("steps", "other_steps", "table", "values", "is_unstable"),
    [
        pytest.param([select(1)], [select(2)], "quotes", "xy", True, id="another row is used"),
        pytest.param([UPDATE, select(1)], [UPDATE, select(2)], "quotes", "xy", True, id="after an equal write"),
        pytest.param([select(1), UPDATE], [select(2), UPDATE], "items", "xy", True, id="before a write"),
        pytest.param([select(1)], [select(1)], "quotes", "xy", False, id="a random token"),
        pytest.param([UPDATE, select(1)], [UPDATE, select(2)], "items", "xy", False, id="a token is read back"),
        pytest.param([select(1)], [select(2)], "quotes", (A, B), False, id="the order has no effect"),
    ],
)
def test_unstable_queries(
    steps: list[Step], other_steps: list[Step], table: str, values: tuple[str, str], is_unstable: bool
) -> None:
    first, second = (row(table, id=1, value=value) for value in values)
    assert has_unstable_query(recording(steps, first), recording(other_steps, second), Noise()) is is_unstable
