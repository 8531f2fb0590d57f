"""A sample of public compose files. See ``tests.support.compose_sample``."""

from pathlib import Path

import pytest
from tests.support import compose_sample


@pytest.mark.parametrize("name", compose_sample.CASES)
def test_file_works_or_is_refused_after_a_change_of_the_image(tmp_path: Path, name: str) -> None:
    compose_sample.check(name, tmp_path)


def test_most_of_the_sample_works() -> None:
    assert len(compose_sample.SAMPLE) == 30
    assert sum(case.keys().isdisjoint(("refused", "flaw")) for case in compose_sample.SAMPLE.values()) >= 25
