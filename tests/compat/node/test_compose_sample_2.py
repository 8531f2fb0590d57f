"""The second part of a sample of public compose files. See ``tests.support.compose_sample``."""

from pathlib import Path

from tests.support import compose_sample


@compose_sample.cases(2)
def test_file_works_or_is_refused_after_a_change_of_the_image(tmp_path: Path, name: str) -> None:
    compose_sample.check(name, tmp_path)
