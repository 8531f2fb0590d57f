"""``scripts/diagrams.py`` still finds the excerpt of each mechanism in its simulation's trace."""

from xml.etree import ElementTree

import pytest
from scripts.diagrams import DIAGRAMS, IMAGES, render, select


@pytest.mark.slow
@pytest.mark.parametrize("name", DIAGRAMS)
def test_excerpt_is_found_and_drawn(name: str) -> None:
    assert ElementTree.fromstring(render(name)).tag.endswith("svg")
    assert (IMAGES / f"mechanism-{name}.svg").exists()


def test_missing_excerpt_is_an_error() -> None:
    with pytest.raises(LookupError, match="no events that match"):
        select(DIAGRAMS["2pc"]._replace(trace=lambda seed: []), 1)
