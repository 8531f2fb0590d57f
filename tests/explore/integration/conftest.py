import pytest
from tests.explore.support import scenarios, systems
from tests.support.limits import TIMEOUT_S


@pytest.fixture
def namespaces() -> None:
    if not scenarios.has_namespaces():
        pytest.skip("this system forbids network namespaces")


@pytest.fixture
def patient_locator(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a ``Locator`` in this process wait for a stalled app. In a search, it gives up and reports no line."""
    monkeypatch.setattr("quorate.explore.application.locator._WAIT_MAX", TIMEOUT_S)
    monkeypatch.setattr("quorate.explore.stacks.processes._TIMEOUT", TIMEOUT_S)


@pytest.fixture(params=["namespaces", "seccomp"])
def each_isolation(request: pytest.FixtureRequest, namespaces: None, monkeypatch: pytest.MonkeyPatch) -> None:
    """Repeat a test's searches on a system that forbids namespaces."""
    if request.param == "seccomp":
        monkeypatch.setattr(scenarios, "EXPLORE", (*systems.WITHOUT_NAMESPACES, *scenarios.EXPLORE))
