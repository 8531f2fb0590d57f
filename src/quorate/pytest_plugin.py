"""The entry point that pytest loads in every project that has installed Quorate, even only for its libraries.

Such a project can have any version of pytest. The fixtures need pytest 7, so an older one runs without them.
"""

import pytest

pytest_plugins = ["quorate.fixtures", "quorate.finding_tests"] if hasattr(pytest, "StashKey") else []
