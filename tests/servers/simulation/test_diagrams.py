"""``scripts/diagrams.py`` still finds the excerpt of each mechanism in its simulation's trace."""

import re
from xml.etree import ElementTree

import pytest
from scripts.diagrams import DIAGRAMS, IMAGES, render, select


@pytest.mark.slow
@pytest.mark.parametrize("name", DIAGRAMS)
def test_excerpt_is_found_and_drawn(name: str) -> None:
    files = render(name)
    assert [(IMAGES / file).exists() for file in files] == [True, True]
    labels = ElementTree.fromstring(files[f"mechanism-{name}.zh-CN.svg"]).findall("{*}text")
    words = {word for label in labels for word in re.findall(r"(?<![\w/:-])[a-z]{3,}(?![\w(-])", label.text or "")}
    # Only the words of the protocols stay in English.
    assert words <= {"acks", "all", "create", "hello", "put", "quorum", "role", "zxid"}


def test_missing_excerpt_is_an_error() -> None:
    with pytest.raises(LookupError, match="no events that match"):
        select(DIAGRAMS["2pc"]._replace(trace=lambda seed: []), 1)
