import pytest
from tests.explore.support import scenarios, systems


@pytest.fixture
def namespaces() -> None:
    if not scenarios.has_namespaces():
        pytest.skip("this system forbids network namespaces")


@pytest.fixture(params=["namespaces", "seccomp"])
def each_isolation(request: pytest.FixtureRequest, namespaces: None, monkeypatch: pytest.MonkeyPatch) -> None:
    """Repeat a test's searches on a system that forbids namespaces."""
    if request.param == "seccomp":
        monkeypatch.setattr(scenarios, "EXPLORE", (*systems.WITHOUT_NAMESPACES, *scenarios.EXPLORE))
