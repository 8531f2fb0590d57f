"""Kafka Streams, Kafka Connect and old Kafka clients, which scripts/deps/kafka-apps installs."""

import subprocess
from pathlib import Path

import pytest
from tests.support.kafka import why_no_apache
from tests.support.processes import QUICK_JAVA, ROOT

APPS = ROOT / ".deps" / "kafka-apps"


def require_apps() -> None:
    """Skip the test unless Apache Kafka and the applications are installed."""
    if reason := why_no_apache():
        pytest.skip(reason)
    if not APPS.exists():
        pytest.skip("no Kafka Streams, Connect or old clients: scripts/deps/kafka-apps fetches them")


def compile_java(source: Path, classpath: str, folder: Path) -> Path:
    """Compile a program that needs other jars than Apache Kafka's into ``folder``, and return that folder."""
    options = [f"-J{option}" for option in QUICK_JAVA]
    subprocess.run(["javac", *options, "-nowarn", "-proc:none", "-cp", classpath, "-d", folder, source], check=True)
    return folder
