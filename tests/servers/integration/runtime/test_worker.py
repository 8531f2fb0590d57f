"""A bug in a job of a worker thread ends the process, because otherwise its callers would wait forever."""

import subprocess
import sys

import pytest
from tests.support.limits import TIMEOUT_S

SERVER = """
import logging
from quorate.runtime import loop
from quorate.runtime.process.worker import Worker

def job():
    raise {error}("a planted bug")

def main(environment):
    Worker(environment.loop, "reads").submit(job, print)
    return lambda stopped: stopped()

logging.basicConfig()
loop.run(main)
"""


# A closed event loop also raises RuntimeError, which the worker ignores.
@pytest.mark.parametrize("error", ["AttributeError", "RuntimeError"])
def test_a_job_that_raises_ends_the_process(error: str) -> None:
    command = [sys.executable, "-c", SERVER.format(error=error)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S)
    assert (done.returncode, done.stdout) == (1, "")
    assert "a job of the thread 'reads' has failed" in done.stderr
    assert f"{error}: a planted bug" in done.stderr
