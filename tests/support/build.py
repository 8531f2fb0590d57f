"""A pytest plugin that selects the default build, even after ``make compile``, because some tests patch hot modules.

``make test-compiled`` selects the full build instead. The plugin must be loaded before anything imports the package.
"""

import os

import pytest

os.environ.setdefault("QUORATE_BUILD", "default")


def pytest_sessionstart() -> None:
    from quorate import builds

    if os.environ[builds.VARIABLE] == "full" and builds.running() != "full":
        raise pytest.UsageError(f"the {builds.running()} build runs, expected the full one: run `make compile`")
