"""Runs the tests of HashiCorp's Go client, in the version that Consul 1.8.7 uses and in the newest one.

The harness starts ``consul agent`` from the PATH for each test. Here, that command runs ``quorate consul agent``. The
older harness is unchanged. The newest one waits for a mesh CA after each start, so a copy without that wait is built.
"""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from tests.support.go import build_go_program
from tests.support.namespaces import network_or_skip
from tests.support.processes import PACKAGES, ROOT

MODULE = "github.com/hashicorp/consul/api"
NOT_APPLICABLE = {
    "they start no agent": (
        r"ACLBootstrap|DefaultConfig|GenerateEnv|AggregatedStatus|IsRetryableError|ParseQueryMeta|SetupTLSConfig"
        r"|durToMsec|JSON_Omit|DecodeConfigEntry|^TestMember"
    ),
    "the module lacks its certificates": r"ClientTLSOptions",
    "the service mesh": r"Connect|Sidecar|Proxy|Gateway|Ingress|ExposeChecks|ConfigEntr|DiscoveryChain",
    "Go's profiler": r"_Debug",
    "the gossip protocol": r"Coordinate|Keyring|AgentMembersOpts",
}
"""Patterns of test names, by the reason why they say nothing about Quorate."""
APPLICABLE = 131
EXPECTED_FAILURES = {
    "TestAPI_AgentChecks_Docker": "Docker checks are refused",
    "TestAPI_AgentService": "it expects the literal ContentHash, which Consul computes from its own Go structures",
}
"""The reason for each applicable test that fails."""
NEWEST_NOT_APPLICABLE = {
    **NOT_APPLICABLE,
    "they start no agent": NOT_APPLICABLE["they start no agent"].removeprefix("ACLBootstrap|")
    + r"|^TestValidate|PortsValidation",
    "cluster peering": r"Peering|ExportedServices|VirtualIP",
}
NEWEST_APPLICABLE = 159
_NO_VERSION_META = "it expects the node meta consul-version, and the older suite expects the meta without it"
NEWEST_EXPECTED_FAILURES = {
    "TestAPI_ACLPolicy_List": "it expects builtin/global-read-only in the list, and the older suite does not",
    "TestAPI_AgentChecks_Docker": EXPECTED_FAILURES["TestAPI_AgentChecks_Docker"],
    "TestAPI_AgentService": EXPECTED_FAILURES["TestAPI_AgentService"],
    "TestAPI_AuthMethod_List": "there are no auth methods",
    "TestAPI_CatalogNodes": _NO_VERSION_META,
    "TestAPI_ClientTxn": _NO_VERSION_META,
}
_CA_WAIT = "\t\tserver.WaitForActiveCARoot(t)\n"
WORKERS = 3
"""The harness sleeps for 2 s in each test, during which the agent needs about half a second of CPU time."""
ATTEMPTS = 5
"""How often a test that failed beside others is repeated alone. Many tests give the agent only a few seconds."""
START_FAILURES = ("api unavailable", "Consul leader status", "failed OK response", "consul index should be at least 2")
"""The harness's messages for an agent that was not ready in time. Such a run is no attempt."""
REPEAT_LIMIT_S = 600
"""After this time, every repetition counts as an attempt."""
SCRATCH = Path("/tmp/consul-test")
"""The harness creates this folder whatever TMPDIR is."""


@pytest.fixture
def namespace() -> Iterator[list[str]]:
    """Provide the prefix for a network namespace. The harness binds thousands of ports, also those of other tests."""
    existed = SCRATCH.exists()
    with network_or_skip(1) as network:
        yield network.prefix(0)
    if not existed:
        shutil.rmtree(SCRATCH, ignore_errors=True)


def run_test(command: list[str], folder: Path) -> str:
    """Run one test, and return the output if it fails. ``folder`` has the program ``consul``.

    Each test has its own process, because one that panics would end the others. Its agents are killed with it.
    """
    with tempfile.TemporaryDirectory(dir=folder, ignore_cleanup_errors=True) as temp, tempfile.TemporaryFile() as out:
        variables = {"PATH": f"{folder}{os.pathsep}{os.environ['PATH']}", "PYTHONPATH": PACKAGES, "TMPDIR": temp}
        # The harness stops an agent with SIGINT and waits for it. A shell's background jobs ignore that signal, and so
        # would an agent that is still starting.
        process = subprocess.Popen(
            ["env", "--default-signal=INT", *command],
            cwd=temp,
            env=os.environ | variables,
            stdout=out,
            stderr=out,
            start_new_session=True,
        )
        try:
            # The process is reaped only after the kill, so that no other can have got its ID.
            os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)
        finally:
            os.killpg(process.pid, signal.SIGKILL)
        out.seek(0)
        return f"exit status {process.returncode}: {out.read().decode(errors='replace')}" if process.wait() else ""


@pytest.mark.soak
@pytest.mark.timeout(2400)
def test_hashicorps_api_tests(tmp_path: Path, namespace: list[str], report: list[str]) -> None:
    build = ["go", "test", "-c", "-vet=off", "-o", str(ROOT / "build" / "consul-api.test"), MODULE]
    suite = build_go_program("consul-api.test", build, Path(__file__).parent / "apitests")
    names = applicable_tests(suite, NOT_APPLICABLE)
    assert len(names) == APPLICABLE
    run_suite([*namespace, suite], names, EXPECTED_FAILURES, tmp_path, report)


@pytest.mark.soak
@pytest.mark.timeout(2400)
def test_hashicorps_newest_api_tests(
    tmp_path_factory: pytest.TempPathFactory, namespace: list[str], report: list[str]
) -> None:
    tmp_path = tmp_path_factory.mktemp("go")  # The harness puts a unix socket below it, whose path must be short.
    if shutil.which("go") is None:
        pytest.skip("Go is not installed")
    pins = shutil.copytree(Path(__file__).parent / "apitests_newest", tmp_path / "pins")
    download = subprocess.run(["go", "mod", "download", "-json", MODULE], cwd=pins, capture_output=True, check=True)
    # Files in the module cache are read-only, and a replacement needs only those at the top.
    copy = tmp_path / "api"
    copy.mkdir()
    for file in Path(json.loads(download.stdout)["Dir"]).iterdir():
        if file.is_file():
            shutil.copyfile(file, copy / file.name)
    harness = (copy / "api_test.go").read_text()
    assert harness.count(_CA_WAIT) == 1
    (copy / "api_test.go").write_text(harness.replace(_CA_WAIT, ""))
    subprocess.run(["go", "mod", "edit", f"-replace={MODULE}={copy}"], cwd=pins, check=True)
    build = ["go", "test", "-c", "-vet=off", "-o", str(ROOT / "build" / "consul-api-newest.test"), MODULE]
    suite = build_go_program("consul-api-newest.test", build, pins)
    names = applicable_tests(suite, NEWEST_NOT_APPLICABLE)
    assert len(names) == NEWEST_APPLICABLE
    run_suite([*namespace, suite], names, NEWEST_EXPECTED_FAILURES, tmp_path, report)


def applicable_tests(suite: str, not_applicable: dict[str, str]) -> list[str]:
    listed = subprocess.run([suite, "-test.list=."], capture_output=True, text=True, check=True).stdout.split()
    return [name for name in listed if not re.search("|".join(not_applicable.values()), name)]


def run_suite(
    command: list[str], names: list[str], expected_failures: dict[str, str], tmp_path: Path, report: list[str]
) -> None:
    """Run the tests that are not expected to fail, and assert that they pass."""
    wrapper = tmp_path / "consul"
    wrapper.write_text(f'#!/bin/sh\nexec {shlex.quote(sys.executable)} -m quorate consul "$@"\n')
    wrapper.chmod(0o755)
    assert set(expected_failures) <= set(names)

    def failure(name: str) -> str:
        return run_test([*command, f"-test.run=^{name}$", "-test.timeout=60s"], tmp_path)

    run = [name for name in names if name not in expected_failures]
    with ThreadPoolExecutor(WORKERS) as pool:
        repeated = [name for name, output in zip(run, pool.map(failure, run), strict=True) if output]
    failures = {}
    limit = time.monotonic() + REPEAT_LIMIT_S
    for name in repeated:
        attempts = 0
        while attempts < ATTEMPTS and (output := failure(name)):
            attempts += time.monotonic() > limit or not any(message in output for message in START_FAILURES)
        if output:
            failures[name] = output[:3000]
    again = f"; repeated: {', '.join(repeated)}" if repeated else ""
    report.append(f"HashiCorp's api tests: {len(run) - len(failures)} of {len(names)} passed{again}")
    assert not failures, "\n\n".join(f"{name}:\n{output}" for name, output in failures.items())
