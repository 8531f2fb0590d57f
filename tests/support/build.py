"""A pytest plugin that selects the default build, even after ``make compile``, because some tests patch hot modules.

``make test-compiled`` selects the full build instead. The plugin must be loaded before anything imports the package.
"""

import os
from importlib import import_module

import pytest

os.environ.setdefault("QUORATE_BUILD", "default")
builds = import_module("quorate.builds")


def pytest_sessionstart() -> None:
    if os.environ[builds.VARIABLE] == "full" and builds.running() != "full":
        raise pytest.UsageError(f"the {builds.running()} build runs, expected the full one: run `make compile`")
