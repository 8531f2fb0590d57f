"""Under the search's later clock, a process sees another time, and its timed waits still end."""

import os
import subprocess
import sys
import time
from importlib import import_module
from pathlib import Path

import pytest
from tests.support.limits import TIMEOUT_S

from quorate.runtime.process import faketime

WAITS = """
import threading, time, confluent_kafka
time.sleep(0.01)
threading.Event().wait(0.01)
confluent_kafka.Producer({}).poll(0.01)
print(time.time())
"""


def test_python_and_librdkafka_wait_as_usual(tmp_path: Path) -> None:
    if (library := faketime.find_library()) is None:
        pytest.skip(faketime.MISSING)
    import_module("confluent_kafka")
    variables = faketime.FakeClock(library, tmp_path).variables([os.getpid()], 7200)
    seen = subprocess.check_output([sys.executable, "-c", WAITS], env=os.environ | variables, timeout=TIMEOUT_S)
    assert float(seen) > time.time() + 3600
