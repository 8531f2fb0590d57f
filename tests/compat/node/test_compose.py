"""The shipped compose files work, and so do those for the originals' images in which only the image was changed.

No container engine is involved: see ``tests.support.containers``.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from kazoo.client import KazooClient
from kazoo.retry import KazooRetry
from tests.support.compose_sample import produce_and_consume
from tests.support.containers import TIMEOUT_S, Container, compose_up
from tests.support.processes import ROOT

FILES = [*sorted((ROOT / "deploy" / "compose").glob("*.yml")), *sorted(Path(__file__).with_name("compose").iterdir())]
IN_SOAK = ("kafka-apache", "kafka-bitnami", "kafka-confluent", "zookeeper", "zookeeper-confluent")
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


def test_brokers_in_zookeeper_mode_form_one_cluster_that_outlives_its_first_broker(tmp_path: Path) -> None:
    with compose_up(Path(__file__).with_name("compose") / "three-brokers-with-zookeeper.yml", tmp_path) as containers:
        first, _, _, client = containers
        assert produce_and_consume(client, "kafka3:19092", "before") == ["before"]
        first.process.kill()
        assert produce_and_consume(client, "kafka3:19092", "after") == ["before", "after"]
