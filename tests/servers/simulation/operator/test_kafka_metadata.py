"""Restores Kafka's only controller from other nodes, and changes roles, with the real commands in virtual time."""

import shutil
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from tests.support.random_operator.kafka import Quorum
from tests.support.random_operator.kafka_roles import KafkaRoles
from tests.support.random_operator.virtual import VirtualSystem

from quorate.servers.kafka.metadata.checkpoint import BOOTSTRAP
from quorate.servers.kafka.quorum.kraft_import import FOLDER

pytestmark = pytest.mark.slow


@pytest.fixture
def kafka(tmp_path: Path) -> Iterator[KafkaRoles]:
    with closing(KafkaRoles(tmp_path, VirtualSystem(), Quorum.IMAGE)) as cluster:
        cluster.found()
        cluster.must(cluster.green, "the topics are in sync")
        yield cluster


def metadata(kafka: KafkaRoles, node: int) -> Path:
    return kafka.volume(node, "first") / FOLDER


def kill_all(kafka: KafkaRoles) -> None:
    time.sleep(1)  # In this virtual time, the running brokers get all metadata.
    for node in kafka.members:
        kafka.kill(node)


def restore(kafka: KafkaRoles, node: int, *sources: Path) -> str:
    done = kafka.system.run(
        ["quorate", "restore", "kafka-controller", str(kafka.file(node)), "--from", *map(str, sources)]
    )
    return done.stdout + done.stderr


def assert_serves(kafka: KafkaRoles, items: set[str]) -> None:
    assert items
    for node in kafka.members:
        kafka.start(node)
    kafka.must(kafka.green, "the status is green")
    assert kafka.read(3, items) == dict.fromkeys(items, True)


def assert_founds_nothing(kafka: KafkaRoles, *nodes: int) -> None:
    for node in nodes:
        kafka.start(node)
    time.sleep(10)
    for node in nodes:
        assert "now the active controller" not in kafka.output(node)
        assert "`quorate restore kafka-controller" in kafka.output(node)


def test_copied_folder_restores_the_only_controller(kafka: KafkaRoles) -> None:
    items = kafka.write(1)
    kill_all(kafka)
    shutil.rmtree(metadata(kafka, 1))
    shutil.copytree(metadata(kafka, 2), metadata(kafka, 1))
    assert_serves(kafka, items)


def test_lagging_copy_loses_nothing(kafka: KafkaRoles) -> None:
    kafka.stop(3)
    items = kafka.write(1)
    kill_all(kafka)
    shutil.rmtree(metadata(kafka, 1))
    assert "has no metadata" in restore(kafka, 1, metadata(kafka, 1))
    assert "restored" in restore(kafka, 1, metadata(kafka, 3))
    kafka.start(1)
    kafka.must(lambda: not kafka.running(1), "the broker that has seen more stops")
    assert "two histories" in restore(kafka, 1, metadata(kafka, 1), metadata(kafka, 2))
    assert f"restored {metadata(kafka, 2)}" in restore(kafka, 1, metadata(kafka, 3), metadata(kafka, 2))
    assert_serves(kafka, items)


def test_broker_takes_over_from_a_controller_only_by_the_command(kafka: KafkaRoles) -> None:
    items = kafka.write(1)
    kafka.stop(2)
    kafka.change_role(2)
    kafka.configure()
    assert "a controller runs at" in restore(kafka, 2, metadata(kafka, 2))
    kill_all(kafka)
    kafka.change_role(1)
    kafka.configure()
    assert_founds_nothing(kafka, 2)
    assert "restored" in restore(kafka, 2, kafka.volume(1, "first"))
    assert_serves(kafka, items)


@pytest.mark.parametrize("past", ["broker without a copy", "founder that ran as a broker"])
def test_brokers_that_become_the_controllers_found_nothing(kafka: KafkaRoles, past: str) -> None:
    kill_all(kafka)
    for node in (2, 3):
        if past == "broker without a copy":
            shutil.rmtree(metadata(kafka, node), ignore_errors=True)
        else:
            shutil.copy(metadata(kafka, 1) / BOOTSTRAP, metadata(kafka, node))
    for node in kafka.members:
        kafka.change_role(node)
    kafka.configure()
    assert_founds_nothing(kafka, 2, 3)


@pytest.mark.parametrize("lost", [f"{FOLDER}/quorate", ""], ids=["log", "metadata directory"])
def test_founder_founds_only_once(kafka: KafkaRoles, lost: str) -> None:
    kill_all(kafka)
    # Partitions would be other evidence.
    for partition in [*kafka.machine(1).glob("*/*/partition.metadata")]:
        shutil.rmtree(partition.parent)
    shutil.rmtree(kafka.volume(1, "first") / lost)
    assert_founds_nothing(kafka, 1)
