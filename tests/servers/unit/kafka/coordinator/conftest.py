"""A check that applies to every test of the coordinators."""

from collections.abc import Iterator

import pytest


@pytest.fixture(autouse=True)
def no_logged_exceptions(request: pytest.FixtureRequest, caplog: pytest.LogCaptureFixture) -> Iterator[None]:
    """Fail the test if a callback raises. The coordinators only log that, so that the other requests continue."""
    yield
    if request.node.get_closest_marker("planted_bugs") is None:
        for record in caplog.get_records("call"):
            if record.name.startswith("quorate.servers.kafka.") and record.exc_info:
                raise AssertionError(f"internal error: {record.getMessage()}") from record.exc_info[1]
