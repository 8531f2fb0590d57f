"""Whatever a test leaves behind, the next test of the same fixture does not notice it."""

import re
import socket
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaException, Producer
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT, wait_until

from quorate.common.address import split_host_port
from quorate.testing import Cluster, Kafka, KafkaService
from quorate.testing.fixture_clusters import FixtureClusters


def consumer_of(kafka: KafkaService, group: str, **settings: object) -> Consumer:
    """Return a member of ``group`` that has received the first record of the topic "orders"."""
    config = {**kafka.confluent_config(), "group.id": group, "auto.offset.reset": "earliest", "log_level": 0}
    consumer = Consumer({**config, "enable.auto.commit": False, **settings})
    consumer.subscribe(["orders"])
    wait_until(lambda: (found := consumer.poll(1)) is not None and not found.error(), TIMEOUT_S, "a record")
    return consumer


def open_transaction(kafka: KafkaService) -> Producer:
    producer = Producer({**kafka.confluent_config(), "transactional.id": "shop", "log_level": 0})
    producer.init_transactions(TIMEOUT_S)
    producer.begin_transaction()
    producer.produce("orders", b"open")
    assert producer.flush(TIMEOUT_S) == 0
    return producer


def test_a_cluster_runs_as_long_as_its_leftover_client() -> None:
    with closing(FixtureClusters()) as clusters:
        first = clusters.acquire(Kafka())
        with socket.create_connection(split_host_port(first.cluster.kafka.hosts)):
            clusters.release(first)
            assert first.cluster.kafka[1].pid
        clusters.release(second := clusters.acquire(Kafka()))
        assert not first.cluster.running
        assert first.ports.isdisjoint(second.ports)


def test_helpers_and_reset_with_live_clients_on_one_broker() -> None:
    with Cluster(kafka=1) as cluster:
        kafka = cluster.kafka
        with pytest.raises(TimeoutError, match="topic orders does not exist"):
            kafka.records("orders", at_least=1, timeout=0)
        kafka.produce("orders", "apples", key="fruit", headers={"from": "me"})
        producer = open_transaction(kafka)
        (record,) = kafka.records("orders")
        assert (record.key, record.value, list(record.headers)) == (b"fruit", b"apples", [("from", b"me")])
        producer.commit_transaction(TIMEOUT_S)
        assert kafka.records("orders", at_least=2)[1].value == b"open"

        consumers = [
            consumer_of(kafka, "classic"),
            consumer_of(kafka, "static", **{"group.instance.id": "one"}),
            consumer_of(kafka, "new", **{"group.protocol": "consumer"}),
        ]
        consumers[0].commit(asynchronous=False)
        with pytest.raises(TimeoutError, match="group classic has committed 1 in orders-0, expected 2"):
            kafka.wait_for_group("classic", "orders", timeout=0)
        assert consumers[0].poll(TIMEOUT_S) is not None
        consumers[0].commit(asynchronous=False)
        kafka.wait_for_group("classic", "orders")  # Only the transaction's marker follows.

        producer.begin_transaction()
        producer.produce("orders", b"never")
        assert producer.flush(TIMEOUT_S) == 0
        kafka.reset()
        with pytest.raises(KafkaException):
            producer.commit_transaction(TIMEOUT_S)
        kafka.create_topic("orders")
        assert kafka.records("orders") == []
        for consumer in consumers:
            consumer.close()


def run_pytest(folder: Path, *options: str) -> str:
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "--strict-markers", *options]
    return subprocess.run(command, capture_output=True, text=True, timeout=10 * TIMEOUT_S, cwd=folder).stdout


FAILING = """
import pytest
from confluent_kafka import Consumer

pytestmark = pytest.mark.quorate(kafka=1)
seen = []

def test_fails_with_a_consumer(kafka):
    seen.append(kafka.hosts)
    kafka.produce("orders", "apples")
    consumer = Consumer({**kafka.confluent_config(), "group.id": "shop", "auto.offset.reset": "earliest",
        "session.timeout.ms": 1_800_000, "max.poll.interval.ms": 1_800_000})  # how long it would block without a broker
    consumer.subscribe(["orders"])
    assert consumer.poll(60).value() == b"pears"

def test_next(kafka):
    assert kafka.hosts not in seen
    kafka.create_topic("orders")

def test_fails_with_a_fault(session_zookeeper):
    session_zookeeper[1].kill()
    assert False

@pytest.mark.quorate(kafak=1)
def test_misspelled(kafka):
    pass

def test_fails_last(kafka):
    test_fails_with_a_consumer(kafka)
"""


def test_failed_tests(tmp_path: Path) -> None:
    (tmp_path / "test_it.py").write_text(FAILING)
    output = run_pytest(tmp_path, "-o", "quorate_nodes=1")
    assert re.search(r"3 failed, 1 passed.* 1 error", output), output
    assert "kill zookeeper/1" in output
    assert "there is no service 'kafak'" in output


@pytest.mark.timeout(10 * TIMEOUT_S)
def test_documented_examples_with_xdist(tmp_path: Path) -> None:
    pages = "".join(page.read_text() for page in sorted((ROOT / "docs/testing").glob("*.md")))
    examples = re.findall(r"```python\n# (\w+\.py)\n(.*?)```", pages, re.DOTALL)
    examples += [(path.name, path.read_text()) for path in (ROOT / "examples/testing/python").glob("*.py")]
    for name, code in examples:
        (tmp_path / name).write_text(code)
    code = "".join(code for _, code in examples)
    used = set(re.findall(r"\w+", " ".join(re.findall(r"^def \w+\((.*)\):", code, re.MULTILINE))))
    for fixture in ("kafka", "zookeeper", "redis_sentinel", "kv", "registry"):
        assert {fixture, f"session_{fixture}"} <= used
    output = run_pytest(tmp_path, "-n", "2")
    assert re.search(rf"= {code.count('def test_')} passed\b", output), output


def test_the_plugin_imports_nothing_else() -> None:
    code = "import sys, quorate.fixtures; print(*sorted(name for name in sys.modules if name.startswith('quorate')))"
    imported = subprocess.check_output([sys.executable, "-c", code], text=True).split()
    assert imported == ["quorate", "quorate.fixtures"]
