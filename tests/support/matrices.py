"""The slice of a test matrix that CI runs. ``make soak`` runs the other cases."""

from collections.abc import Collection
from itertools import product

import pytest


def sliced(**dimensions: Collection[object]) -> pytest.MarkDecorator:
    """Parametrize a test with all combinations, and mark all as ``soak`` except a diagonal that has each value.

    The diagonal pairs the first values of all dimensions, then the second ones, and so on. A shorter dimension starts
    again, so put its cheapest value first.

    Args:
        dimensions: The values of each of the test's parameters. There must be at least two parameters.
    """
    columns = [list(values) for values in dimensions.values()]
    diagonal = {tuple(step % len(column) for column in columns) for step in range(max(map(len, columns)))}
    cases = [
        pytest.param(
            *(column[index] for column, index in zip(columns, cell, strict=True)),
            marks=() if cell in diagonal else pytest.mark.soak,
        )
        for cell in product(*(range(len(column)) for column in columns))
    ]
    return pytest.mark.parametrize(tuple(dimensions), cases)


def few_or_many(name: str, few: object, many: object) -> pytest.MarkDecorator:
    """Parametrize a test with one value for CI, and a more expensive one that is marked as ``soak``."""
    return pytest.mark.parametrize(
        name, [pytest.param(few, id="few"), pytest.param(many, id="many", marks=pytest.mark.soak)]
    )
