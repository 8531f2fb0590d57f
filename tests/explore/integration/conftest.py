import pytest
from tests.explore.support.scenarios import has_namespaces


@pytest.fixture
def namespaces() -> None:
    if not has_namespaces():
        pytest.skip("this system forbids network namespaces")
