"""Runs the cases of ``tests/servers/compat/node/compose/sample.yml``."""

import shutil
import sys
from pathlib import Path
from typing import Any

import pytest
import yaml
from tests.support import kafka_round_trip
from tests.support.containers import Container, compose_up
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT, wait_until

_FILE = yaml.safe_load((ROOT / "tests/servers/compat/node/compose/sample.yml").read_text())
SAMPLE: dict[str, dict[str, Any]] = _FILE["sample"]
_CASES: dict[str, dict[str, Any]] = SAMPLE | _FILE["others"]
_IN_CI = (
    "apache-with-two-client-listeners",
    "bitnami-with-zookeeper",
    "confluent-with-an-init-container-in-sh",
    "debezium",
    "wurstmeister-in-a-swarm",
    "wurstmeister-with-a-topic",
)
"""One case for each vendor's image, and one that is refused. ``make soak`` runs the others."""
CASES = [*_IN_CI, *(pytest.param(name, marks=pytest.mark.soak) for name in _CASES if name not in _IN_CI)]
_DESCRIBE = """
import sys
from confluent_kafka.admin import AdminClient
admin = AdminClient({"bootstrap.servers": sys.argv[1]})
print(*(f"{name}:{len(topic.partitions)}" for name, topic in admin.list_topics(timeout=150).topics.items()))
"""


def produce_and_consume(container: Container, bootstrap: str, value: str) -> list[str]:
    """Run ``kafka_round_trip`` in a container."""
    shutil.copy(kafka_round_trip.__file__, container.root / "tmp" / "client.py")
    done = container.run(sys.executable, "/tmp/client.py", bootstrap, value)
    assert done.returncode == 0, done.stderr
    return done.stdout.split()


def check(name: str, folder: Path) -> None:
    """Start a case, and check that it has its topics and serves a producer and a consumer, or that it is refused."""
    case = _CASES[name]
    bootstrap = case.get("client", "localhost:9092")
    with compose_up(case, folder) as containers:
        (broker,) = (each for each in containers if each.name == "kafka")
        if "refused" in case:
            assert case["refused"] in broker.process.output().splitlines()[-1]
            return
        if "flaw" in case:
            wait_until(
                lambda: "quorate.node.kafka.process: ready" in broker.process.output(),
                TIMEOUT_S,
                "the broker serves",
            )
            return
        if topics := {f"{topic}:{partitions}" for topic, partitions in case.get("topics", {}).items()}:
            wait_until(
                lambda: topics <= set(broker.run(sys.executable, "-c", _DESCRIBE, bootstrap).stdout.split()),
                TIMEOUT_S,
                "the topics exist",
            )
        assert produce_and_consume(broker, bootstrap, name) == [name]
