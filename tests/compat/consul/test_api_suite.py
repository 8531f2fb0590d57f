"""Runs the tests of HashiCorp's Go client, in the version that Consul 1.8.7 uses, with their harness unchanged.

The harness starts ``consul agent`` from the PATH for each test. Here, that command runs ``quorate consul agent``.
"""

import os
import re
import shlex
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from tests.support.go import build_go_program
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
EXPECTED_FAILURES: dict[str, str] = {}
"""The reason for each applicable test that fails."""
ATTEMPTS = 3
"""Many of the tests give the agent only a few seconds, which a busy machine can miss."""


@pytest.mark.timeout(1200)
def test_hashicorps_api_tests(tmp_path: Path, report: list[str]) -> None:
    build = ["go", "test", "-c", "-vet=off", "-o", str(ROOT / "build" / "consul-api.test"), MODULE]
    suite = build_go_program("consul-api.test", build, Path(__file__).parent / "apitests")
    wrapper = tmp_path / "consul"
    wrapper.write_text(f'#!/bin/sh\nexec {shlex.quote(sys.executable)} -m quorate consul "$@"\n')
    wrapper.chmod(0o755)
    environment = {**os.environ, "PATH": f"{tmp_path}{os.pathsep}{os.environ['PATH']}", "PYTHONPATH": PACKAGES}
    listed = subprocess.run([suite, "-test.list=."], capture_output=True, text=True, check=True).stdout.split()
    names = [name for name in listed if not re.search("|".join(NOT_APPLICABLE.values()), name)]
    assert len(names) == APPLICABLE
    assert set(EXPECTED_FAILURES) <= set(names)
    repeated: list[str] = []

    def failure(name: str) -> str:
        """Run one test in its own process, because a test that panics would end the others."""
        for attempt in range(ATTEMPTS):
            log = tmp_path / f"{name}-{attempt}.log"
            with log.open("wb") as out:
                command = [suite, f"-test.run=^{name}$", "-test.timeout=120s"]
                ended = subprocess.run(command, cwd=tmp_path, env=environment, stdout=out, stderr=out, check=False)
            if ended.returncode == 0:
                return ""
            repeated.append(name)
        return log.read_text(errors="replace")[-3000:]

    run = [name for name in names if name not in EXPECTED_FAILURES]
    with ThreadPoolExecutor(2) as pool:
        failures = {name: output for name, output in zip(run, pool.map(failure, run), strict=True) if output}
    again = f"; repeated: {', '.join(repeated)}" if repeated else ""
    report.append(f"HashiCorp's api tests: {len(run) - len(failures)} of {len(names)} passed{again}")
    assert not failures, "\n\n".join(f"{name}:\n{output}" for name, output in failures.items())
