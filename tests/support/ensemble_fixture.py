"""The ensemble for tests that need only a connect string."""

from collections.abc import Iterator

import pytest
from tests.support.clusters import running_ensemble
from tests.support.ensembles import THEIRS_IN_COMPAT


@pytest.fixture(scope="module", params=THEIRS_IN_COMPAT)
def ensemble(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Yield the address of one ZooKeeper server: Quorate's, and in `make test-compat` Apache's."""
    with running_ensemble(request.param, tmp_path_factory.mktemp("ensemble")) as address:
        yield address
