"""``quorate explore`` gives the same verdicts in front of the originals as on Quorate's servers."""

import os
import shlex
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import cache

import pytest
from tests.support.processes import ROOT
from tests.support.upstream import original

pytestmark = pytest.mark.soak

CREATE_COUNTER = """import os, kazoo.client
client = kazoo.client.KazooClient(os.environ["ZOOKEEPER_HOSTS"])
client.start()
client.create("/sold")"""
SCENARIOS = {
    "kafka": "examples/scenarios/sql_commit_taken_for_failure.toml",
    "zookeeper": "examples/tickets/explore.toml",
}


@pytest.fixture(scope="module")
def upstream(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[str], str]]:
    """Start the original of a service when it is first needed."""
    with ExitStack() as stack:
        folder = tmp_path_factory.mktemp("originals")
        yield cache(lambda service: stack.enter_context(original(service, folder / service, brokers=1)))


@pytest.mark.parametrize("fixed", [False, True], ids=["bug", "twin"])
@pytest.mark.parametrize("service", SCENARIOS)
def test_only_the_bug_is_accused(service: str, fixed: bool, upstream: Callable[[str], str]) -> None:
    servers = upstream(service)
    words = ["explore", SCENARIOS[service], f"--upstream={servers}"]
    if service != "kafka":  # A topic only gets a new starting offset.
        empty = f"cd {shlex.quote(str(ROOT))} && python -m tests.support.upstream {servers}"
        words.append(f"--reset={empty} && python -c {shlex.quote(CREATE_COUNTER)}")
    path = os.pathsep.join((os.path.dirname(sys.executable), os.environ["PATH"]))
    environment = {**os.environ, "PATH": path, "FIXED": str(int(fixed))}
    done = subprocess.run(
        [sys.executable, "-m", "quorate", *words], cwd=ROOT, env=environment, capture_output=True, text=True
    )
    sys.stdout.write(done.stdout)
    assert done.returncode == (0 if fixed else 1), done.stderr
    assert "Traceback" not in done.stderr
