"""The pytest plugins for a scenario's ``traffic``.

They run in the project's own Python, which may be as old as 3.8 and need not have Quorate. So they import only the
standard library and the project's packages, and this folder is put on PYTHONPATH.
"""

import math
import os
from collections.abc import Mapping


def with_plugins(environment: Mapping[str, str], url: str, seconds: float) -> dict[str, str]:
    """Return an environment in which pytest sends its requests to ``url``, and fits its tests into ``seconds``."""
    path = [environment.get("PYTHONPATH", ""), os.path.dirname(__file__)]
    plugins = [environment.get("PYTEST_PLUGINS", ""), "quorate_test_clients", "quorate_sampling"]
    return {
        **environment,
        "PYTHONPATH": os.pathsep.join(filter(None, path)),
        "PYTEST_PLUGINS": ",".join(filter(None, plugins)),
        "QUORATE_TRAFFIC_URL": url,
        "QUORATE_TRAFFIC_SECONDS": str(seconds) if math.isfinite(seconds) else "",
    }
