"""The reconfig support of kazoo and Curator, against a Quorate ensemble."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from tests.servers.compat.zookeeper.dynamic_ensemble import SUPER_USER, Change, DynamicEnsemble, server_line, sids
from tests.servers.compat.zookeeper.mixed_ensemble import exists
from tests.support.ensembles import OURS, Member
from tests.support.limits import TIMEOUT_S
from tests.support.processes import APACHE_VERSION, QUICK_JAVA, ROOT, wait_until

KAZOO = ROOT / ".deps" / "kazoo"
CURATOR = ROOT / ".deps" / "curator"
TRACKER = Path(__file__).parent / "curator" / "Tracker.java"


@pytest.fixture
def ensemble(tmp_path: Path) -> Iterator[DynamicEnsemble]:
    """Four members, of which the first two run."""
    with closing(DynamicEnsemble(dict.fromkeys(range(1, 5), OURS), tmp_path)) as ensemble:
        ensemble.found(*ensemble.members[:2])
        yield ensemble


@pytest.mark.skipif(not KAZOO.exists(), reason="no source of kazoo: scripts/deps/sdist unpacks it")
def test_kazoo_reconfig_suite(ensemble: DynamicEnsemble) -> None:
    environment = {
        **os.environ,
        "QUORATE_TEST_ENSEMBLE": ",".join(member.address for member in ensemble.running),
        "ZOOKEEPER_VERSION": APACHE_VERSION,
        "PYTHONPATH": str(ROOT),
    }
    options = ["-p", "tests.support.kazoo_suite", "-p", "no:cacheprovider", "--color=no", "--tb=short"]
    command = [sys.executable, "-m", "pytest", *options, "kazoo/tests/test_client.py::TestReconfig"]
    run = subprocess.run(command, cwd=KAZOO, env=environment, capture_output=True, text=True, check=False)
    assert run.returncode == 0, run.stdout[-6000:] + run.stderr
    assert " 3 passed" in run.stdout


@pytest.mark.skipif(not CURATOR.exists(), reason="no Curator: scripts/deps/curator fetches it")
def test_curator_follows_the_ensemble_to_members_that_it_was_never_given(ensemble: DynamicEnsemble) -> None:
    old, new = ensemble.members[:2], ensemble.members[2:]
    java = ["java", "-Xmx128m", *QUICK_JAVA, "-cp", f"{CURATOR}/*", str(TRACKER), old[0].address, SUPER_USER.decode()]
    with subprocess.Popen(java, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:

        def execute(command: str) -> tuple[str, set[str]]:
            """Return the client's session id and servers after the command."""
            assert process.stdin is not None
            assert process.stdout is not None
            print(command, file=process.stdin, flush=True)
            session, servers = process.stdout.readline().split()
            return session, set(servers.split(","))

        def wait_for(members: list[Member]) -> None:
            addresses = {member.address for member in members}
            wait_until(lambda: execute("servers")[1] == addresses, TIMEOUT_S, f"Curator uses {addresses}")

        try:
            ensemble.attach(*new)
            wait_for(old)
            session, _ = execute(f"join {' '.join(map(server_line, new))}")
            wait_for(ensemble.members)
            ensemble.change(new[0], Change(leaving=sids(*old)), disconnects=True)
            wait_for(new)
            for member in old:
                member.stop()
            assert execute("create /moved")[0] == session
            assert exists(new[1], "/moved")
        finally:
            process.kill()
