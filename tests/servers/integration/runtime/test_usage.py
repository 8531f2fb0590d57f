"""Process resource usage and host information, compared with the system's own values."""

import os
import resource
import subprocess
import sys
import time
from ast import literal_eval

import pytest

from quorate.common.process_usage import ProcessUsage
from quorate.runtime.process.usage import host_environment

pytestmark = pytest.mark.slow

GROWING = """
from quorate.runtime.process.usage import usage

before = usage()
held = [open("/dev/null") for _ in range(5)]
ballast = b"x" * (64 << 20)
print((tuple(before), tuple(usage())))
"""


def test_usage_tracks_files_and_memory() -> None:
    """The test uses a subprocess, because threads of earlier tests open and close files in this one."""
    output = subprocess.run([sys.executable, "-c", GROWING], capture_output=True, text=True, check=True).stdout
    before, after = [ProcessUsage(*fields) for fields in literal_eval(output)]
    assert after.open_files == before.open_files + 5
    assert after.resident_bytes >= before.resident_bytes + (60 << 20)
    assert after.virtual_bytes > after.resident_bytes
    assert after.cpu_seconds >= before.cpu_seconds > 0
    assert after.max_files == resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    assert 0 < after.started <= time.time() + 1
    assert after.started == before.started


def test_host_environment_uses_zookeeper_names() -> None:
    names = dict(host_environment())
    assert next(iter(names)) == "host.name"
    assert names["os.name"] == os.uname().sysname
    assert names["user.dir"] == os.getcwd()
    for name in ("os.memory.free", "os.memory.max", "os.memory.total"):
        assert names[name].endswith("MB")
        assert int(names[name].removesuffix("MB")) > 0
    assert all(name and value for name, value in names.items())
