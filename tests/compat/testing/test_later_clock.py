"""Under the search's later clock, a process sees another time, and its timed waits still end."""

import os
import subprocess
import sys
import time
from importlib import import_module
from pathlib import Path

import pytest
from tests.support.limits import TIMEOUT_S

from quorate.explore import clock

WAITS = """
import threading, time, confluent_kafka
time.sleep(0.01)
threading.Event().wait(0.01)
confluent_kafka.Producer({}).poll(0.01)
print(time.time())
"""


def test_python_and_librdkafka_wait_as_usual(tmp_path: Path) -> None:
    if (library := clock.find_library()) is None:
        pytest.skip(clock.MISSING)
    import_module("confluent_kafka")
    variables = clock.Clock(library, tmp_path).variables(7200, [os.getpid()])
    seen = subprocess.check_output([sys.executable, "-c", WAITS], env=os.environ | variables, timeout=TIMEOUT_S)
    assert float(seen) > time.time() + 3600
