"""The three-member Quorate ensemble that the ZooKeeper fuzz tests share."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.support.ensembles import OURS, Ensemble

SETTINGS = {"maxClientCnxns": "0", "minSessionTimeout": "2000"}


@pytest.fixture(scope="module")
def ensemble(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Ensemble]:
    folder: Path = tmp_path_factory.mktemp("fuzz")
    with Ensemble([OURS] * 3, folder, settings=SETTINGS) as members:
        yield members
