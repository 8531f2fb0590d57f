"""kafka-python's unmodified integration tests, against a Quorate node with the settings that they expect."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from tests.support.kafka import OURS, Cluster
from tests.support.processes import ROOT

SUITE = ROOT / ".deps" / "kafka-python"
SETTINGS = {
    "num.partitions": "4",
    "group.min.session.timeout.ms": "1000",
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow.everyone.if.no.acl.found": "true",
}
OWN_BROKERS = ("test_sasl_integration", "test_ssl_integration")
"""These tests start Apache Kafka themselves with generated users and keys, so they cannot use an existing broker."""
MIN_PASSED = 45
"""The minimum number of passed tests. Some skip themselves, for old brokers or for codecs that need extra packages."""
MAX_REPEATED = 2
"""The number of failed tests that get one more attempt. The summary of the run names them."""


@pytest.mark.skipif(not SUITE.exists(), reason="no source of kafka-python: scripts/deps/sdist unpacks it")
def test_kafka_python_integration_suite(tmp_path: Path, report: list[str]) -> None:
    kind = os.environ.get("QUORATE_TEST_KIND", OURS)
    with Cluster(kind, tmp_path, settings=SETTINGS, first=0) as cluster:
        broker = {
            "KAFKA_VERSION": "4.3.0",
            "KAFKA_URI": f"kafka://{cluster.nodes[0].address}",
            # This directory only has to exist.
            "KAFKA_ROOT": str(tmp_path),
            "PYTHONPATH": str(ROOT),
        }
        ignored = [f"--ignore=test/integration/{name}.py" for name in OWN_BROKERS]
        options = ["-q", "--tb=short", "--show-capture=no", "-p", "no:cacheprovider", "--timeout=60", *ignored]

        def run(*tests: str) -> subprocess.CompletedProcess[str]:
            command = [sys.executable, "-m", "pytest", "-p", "tests.support.kafka_python_suite", *tests, *options]
            environment = {**os.environ, **broker}
            return subprocess.run(command, cwd=SUITE, env=environment, capture_output=True, text=True, check=False)

        first = last = run("test/integration")
        # Several of these tests allow a client only a second or two, which a stalled machine exceeds.
        failed = re.findall(r"^(?:FAILED|ERROR) (\S+::\S+)", first.stdout, re.MULTILINE)
        if 0 < len(failed) <= MAX_REPEATED:
            report.append(f"kafka-python: repeated {', '.join(failed)}")
            last = run(*failed)
    assert last.returncode == 0, first.stdout[-6000:]
    passed = re.search(r"(\d+) passed", first.stdout)
    assert passed is not None
    assert int(passed[1]) >= MIN_PASSED
