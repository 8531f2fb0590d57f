"""Measure how long tests wait for their clusters.

    python -m benchmarks.testclusters [--baseline DIR [--write]]

Each measurement is a new process that imports one checkout's ``quorate.testing``.
"""

import json
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import httpx
import redis
from kazoo.client import KazooClient
from tests.support.processes import ROOT

from benchmarks.comparison import Comparison, Part, Parts, Sample, options
from quorate.kv.client.sync import Client
from quorate.testing import Cluster

_RECORDS = 20
"""The number of znodes, keys, instances or records that a reset must remove."""
_LATER_CLUSTERS = 5
_CLUSTERS = {
    "one broker": ("kafka", 1),
    "three brokers": ("kafka", 3),
    "three ZooKeeper members": ("zookeeper", 3),
    "three members of the store": ("kv", 3),
    "three Consul servers": ("registry", 3),
    "three sentinels": ("sentinel", 3),
}
_SUITE = """
import pytest
from confluent_kafka import Producer

@pytest.mark.parametrize("number", range({tests}))
def test_an_order(kafka, number):
    kafka.create_topic("orders", partitions=1)
    if {kills}:
        kafka.leader_of("orders").kill()
        kafka.leader_of("orders")  # librdkafka would ask for the new leader only after a second
    # Without a dead broker's address, the clients do not wait before they try another one.
    config = {{"bootstrap.servers": ",".join(member.address for member in kafka if member.pid), "log_level": 0}}
    producer = Producer(config)
    producer.list_topics("orders", 60)
    producer.produce("orders", b"apples")
    assert producer.flush(60) == 0
    assert [record.value for record in kafka.records("orders")] == [b"apples"]
"""
_SUITES = {"{} tests that each kill a broker (s)": (15, True), "{} small Kafka tests (s)": (100, False)}
"""The number of tests in each suite, and whether they inject a fault."""


def _fill(cluster: Cluster, service: str) -> None:
    if service == "zookeeper":
        client = KazooClient(cluster.zookeeper.hosts)
        client.start()
        for number in range(_RECORDS):
            client.create(f"/{number}")
        client.stop()
        client.close()
    elif service == "kafka":
        cluster.kafka.produce("orders", *[b""] * _RECORDS)
    elif service == "kv":
        with Client(cluster.kv.hosts) as store:
            for number in range(_RECORDS):
                store.put(str(number), b"")
    elif service == "registry":
        url = f"http://{cluster.registry.consul.split(',')[0]}/v1/agent/service/register"
        with httpx.Client(trust_env=False) as http:
            for number in range(_RECORDS):
                http.put(url, json={"Name": "web", "ID": f"web-{number}", "Port": 80}).raise_for_status()
    elif service == "sentinel":
        with redis.Redis("127.0.0.1", cluster.redis.leader.ports["server"]) as master:
            for number in range(_RECORDS):
                master.set(str(number), b"")


def _elapsed_ms(work: Callable[[], object]) -> float:
    started = time.perf_counter()
    work()
    return 1000 * (time.perf_counter() - started)


def print_times(service: str, members: int, later: int) -> None:
    """Start a first cluster and ``later`` further ones, and print the times in milliseconds as JSON."""
    rounds = []
    for _ in range(1 + later):
        cluster = Cluster(**{service: members})  # type: ignore[arg-type]  # each service name is a keyword argument
        try:
            times = {"ready": _elapsed_ms(cluster.start)}
            _fill(cluster, service)
            times["reset"] = _elapsed_ms(cluster.reset)
        finally:
            closed = _elapsed_ms(cluster.close)
        rounds.append(times | {"close": closed})
    first, *others = rounds
    medians = {name: statistics.median(times[name] for times in others) for name in first}
    print(json.dumps({"first cluster ready": first["ready"], **medians}))


def _clusters(comparison: Comparison) -> Iterator[Sample]:
    for label, (service, members) in _CLUSTERS.items():
        call = f"print_times({service!r}, {members}, {comparison.size(_LATER_CLUSTERS)})"
        program = f"from benchmarks.testclusters import print_times; {call}"
        for kind in comparison.schedule():
            times = json.loads(
                subprocess.check_output([*comparison.prefix(kind), sys.executable, "-c", program], cwd=ROOT)
            )
            yield Sample(kind, {f"{label}: {name} (ms)": value for name, value in times.items()})


def _suites(comparison: Comparison) -> Iterator[Sample]:
    pytest = ["PYTEST_DISABLE_PLUGIN_AUTOLOAD=1", sys.executable, "-m", "pytest", "-qq", "-p", "quorate.fixtures"]
    for label, (size, kills) in _SUITES.items():
        tests = comparison.size(size)
        with tempfile.TemporaryDirectory(prefix="quorate-suite-") as folder:
            Path(folder, "test_orders.py").write_text(_SUITE.format(tests=tests, kills=kills))
            for kind in comparison.schedule():
                run = partial(subprocess.check_call, [*comparison.prefix(kind), *pytest], cwd=folder, stdout=sys.stderr)
                yield Sample(kind, {label.format(tests): _elapsed_ms(run) / 1000})


_PARTS: Parts[Comparison] = {"clusters": (_clusters, Part()), "suites": (_suites, Part())}


def main() -> int:
    comparison = Comparison(options("testclusters", __doc__, _PARTS, seconds=0, original=False))
    return comparison.run("testclusters", _PARTS, comparison)


if __name__ == "__main__":
    sys.exit(main())
