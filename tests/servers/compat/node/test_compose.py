"""The shipped compose files work, and so do those for the originals' images in which only the image was changed.

No container engine is involved: see ``tests.support.containers``.
"""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from kazoo.client import KazooClient
from kazoo.retry import KazooRetry
from tests.support.compose_sample import produce_and_consume
from tests.support.containers import Container, compose_up
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ROOT

FILES = [*sorted((ROOT / "deploy" / "compose").glob("*.yml")), *sorted(Path(__file__).with_name("compose").iterdir())]
IN_SOAK = ("kafka-apache", "kafka-bitnami", "kafka-confluent", "zookeeper", "zookeeper-bitnami", "zookeeper-confluent")
"""In CI, the sample covers these vendors' variables, and other files cover the replacement of a container."""


def files_of(service: str) -> pytest.MarkDecorator:
    files = [file for file in FILES if file.name.startswith(service)]
    cases = [pytest.param(file, id=file.stem, marks=pytest.mark.soak if file.stem in IN_SOAK else ()) for file in files]
    return pytest.mark.parametrize("file", cases)


def fail_over(containers: list[Container]) -> list[Container]:
    """Kill the first of several containers, or replace a single one, keeping only its volumes. Return the survivors."""
    first, *others = containers
    assert first.user_id() == int(first.service.get("user", 1000))
    if others:
        first.process.kill()
        return others
    first.recreate()
    return [first]


@contextmanager
def zookeeper_client(containers: list[Container]) -> Iterator[KazooClient]:
    retry = KazooRetry(max_tries=-1, max_delay=0.5, deadline=TIMEOUT_S)
    hosts = ",".join(f"{container.host}:2181" for container in containers)
    client = KazooClient(hosts, connection_retry=retry, command_retry=retry)
    client.start(TIMEOUT_S)
    try:
        yield client
    finally:
        client.stop()
        client.close()


@files_of("zookeeper")
def test_zookeeper_keeps_a_znode_when_a_container_is_lost(tmp_path: Path, file: Path) -> None:
    with compose_up(file, tmp_path) as containers:
        with zookeeper_client(containers) as client:
            client.retry(client.ensure_path, "/before")
        with zookeeper_client(fail_over(containers)) as client:
            client.retry(client.ensure_path, "/after")
            assert sorted(client.retry(client.get_children, "/")) == ["after", "before", "zookeeper"]


@files_of("kafka")
def test_kafka_keeps_a_record_when_a_container_is_lost(tmp_path: Path, file: Path) -> None:
    with compose_up(file, tmp_path) as containers:
        client = containers[-1]
        bootstrap = f"{client.name}:19092" if len(containers) > 1 else "localhost:9092"
        assert produce_and_consume(client, bootstrap, "before") == ["before"]
        if "volumes" in client.service:
            fail_over(containers)
            assert produce_and_consume(client, bootstrap, "after") == ["before", "after"]


def test_second_broker_in_zookeeper_mode_prints_variables_that_start_a_cluster(tmp_path: Path) -> None:
    def broker(number: int, **fields: object) -> dict[str, Any]:
        variables = {
            "KAFKA_ZOOKEEPER_CONNECT": "zookeeper:2181",
            "KAFKA_BROKER_ID": number,
            "KAFKA_ADVERTISED_LISTENERS": f"INTERNAL://kafka{number}:19092,HOST://localhost:9093",
            "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": "INTERNAL:PLAINTEXT,HOST:PLAINTEXT",
            **others,
        }
        return {"image": "quorate-kafka", "environment": variables, **fields}

    others = {
        "KAFKA_INTER_BROKER_LISTENER_NAME": "INTERNAL",
        "KAFKA_DEFAULT_REPLICATION_FACTOR": 2,
        "KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR": 2,
        "KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS": 0,
    }
    services = {
        "zookeeper": {"image": "quorate-zookeeper"},
        "kafka1": broker(1, depends_on=["zookeeper"]),
        "kafka2": broker(2, depends_on=["kafka1"], **{"x-exits": 2}),
    }
    with compose_up({"services": services}, tmp_path / "before") as (_, _, refused):
        second = dict(re.findall(r" (KAFKA_\w+)=(\S+)", refused.process.output()))
    listeners = second["KAFKA_ADVERTISED_LISTENERS"].replace("kafka2", "kafka1")
    first = second | {"KAFKA_NODE_ID": "1", "KAFKA_ADVERTISED_LISTENERS": listeners}
    services = {
        name: {"image": "quorate-kafka", "environment": printed | others}
        for name, printed in (("kafka1", first), ("kafka2", second))
    }
    with compose_up({"services": services}, tmp_path / "after") as (_, client):
        assert produce_and_consume(client, "kafka1:19092", "one") == ["one"]
