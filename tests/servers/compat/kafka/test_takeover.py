"""Migration between Apache Kafka 4.4 and Quorate in place keeps topics, configs, records and offsets."""

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    AdminClient,
    ConfigResource,
    NewTopic,
    ResourcePatternType,
    ResourceType,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialUpsertion,
)
from tests.support.kafka import APACHE, OURS, Cluster, Node, why_no_apache
from tests.support.limits import TIMEOUT_S
from tests.support.processes import wait_until

from quorate.servers.kafka.log.file_names import MANIFEST
from quorate.servers.kafka.metadata.checkpoint import BOOTSTRAP
from quorate.servers.kafka.quorum.kraft_import import GUARD

pytestmark = pytest.mark.skipif(bool(why_no_apache()), reason=why_no_apache())

RECORDS = 300
READ = 100


def read(bootstrap: str, group: str, count: int) -> list[bytes]:
    """Consume ``count`` records from the group's committed offset, and commit the new position."""
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": group, "auto.offset.reset": "earliest"})
    consumer.subscribe(["kept"])
    found: list[bytes] = []
    while len(found) < count:
        message = consumer.poll(TIMEOUT_S)
        assert message is not None, f"{len(found)} of {count} records arrived"
        assert message.error() is None, message.error()
        found.append(message.value() or b"")
    consumer.commit(asynchronous=False)
    consumer.close()
    return found


def write(bootstrap: str, values: range) -> None:
    failures: list[str] = []
    producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, "compression.type": "lz4"})
    for value in values:
        producer.produce(
            "kept", str(value), on_delivery=lambda error, _: failures.append(str(error)) if error else None
        )
    assert producer.flush(TIMEOUT_S) == 0
    assert failures == []


def stop_apache(cluster: Cluster) -> None:
    """Stop all nodes. The last one is killed, because its controlled shutdown would wait for a quorum."""
    for node in cluster.nodes[:-1]:
        node.stop()
    cluster.nodes[-1].kill()


def export(node: Node, status: int) -> str:
    """Run ``quorate kafka --export``, check that it exits with ``status``, and return its output."""
    command = [sys.executable, "-m", "quorate", "kafka", "--export", str(node.config)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == status, done.stderr
    return done.stderr if status else done.stdout.rstrip()


@pytest.mark.soak
def test_migration_from_apache_kafka(tmp_path: Path) -> None:
    with Cluster(APACHE, tmp_path, 3) as before:
        admin = AdminClient({"bootstrap.servers": before.bootstrap})
        topic = NewTopic("kept", 1, 3, config={"retention.ms": "987654321"})
        admin.create_topics([topic])["kept"].result(TIMEOUT_S)
        before.wait_for_topic("kept")
        write(before.bootstrap, range(RECORDS))
        first = read(before.bootstrap, "readers", READ)
        stop_apache(before)
    with Cluster(OURS, tmp_path, 3) as after:
        second = read(after.bootstrap, "readers", RECORDS - READ)
        assert [int(value) for value in first + second] == list(range(RECORDS))
        write(after.bootstrap, range(RECORDS, RECORDS + 10))
        assert [int(value) for value in read(after.bootstrap, "others", RECORDS + 10)] == list(range(RECORDS + 10))
        admin = AdminClient({"bootstrap.servers": after.bootstrap})
        resource = ConfigResource(ConfigResource.Type.TOPIC, "kept")
        assert admin.describe_configs([resource])[resource].result(TIMEOUT_S)["retention.ms"].value == "987654321"


def test_apache_kafka_does_not_start_without_an_export(tmp_path: Path) -> None:
    with Cluster(OURS, tmp_path) as cluster:
        [node] = cluster.nodes
        write(cluster.bootstrap, range(10))
        node.stop()
        node.kind = APACHE
        node.start()
        wait_until(lambda: not node.process.alive, 3 * TIMEOUT_S, "Apache Kafka exits")
        assert GUARD.removesuffix(".log") in node.log()
        node.kind = OURS
        node.start()
        cluster.serving()
        assert [int(value) for value in read(cluster.bootstrap, "readers", 10)] == list(range(10))


def test_migration_to_apache_kafka_and_back(tmp_path: Path) -> None:
    values = {
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:ANONYMOUS",
        "offsets.topic.num.partitions": "3",
    }
    topics = {f"many{number}": 3 for number in range(5)}
    user = UserScramCredentialUpsertion("alice", ScramCredentialInfo(ScramMechanism.SCRAM_SHA_256, 4096), b"secret")
    rule = AclBinding(
        ResourceType.TOPIC,
        "kept",
        ResourcePatternType.LITERAL,
        "User:alice",
        "*",
        AclOperation.READ,
        AclPermissionType.ALLOW,
    )
    with Cluster(OURS, tmp_path, 3, values) as before:
        admin = AdminClient({"bootstrap.servers": before.bootstrap})
        admin.create_topics([NewTopic("kept", 1, 3, config={"retention.ms": "987654321"})])["kept"].result(TIMEOUT_S)
        for made in admin.create_topics([NewTopic(name, count, 3) for name, count in topics.items()]).values():
            made.result(TIMEOUT_S)
        admin.alter_user_scram_credentials([user])["alice"].result(TIMEOUT_S)
        admin.create_acls([rule])[rule].result(TIMEOUT_S)
        before.wait_for_topic("kept")
        write(before.bootstrap, range(RECORDS))
        first = read(before.bootstrap, "readers", READ)
        for node in before.nodes:
            assert node.stop() == 0
    for node in before.nodes:
        assert "the export is not finished" in export(node, 2)
    assert {path.name for path in tmp_path.rglob("*.checkpoint")} == {BOOTSTRAP}
    offers = {path: path.read_bytes() for path in tmp_path.rglob("*.offer")}
    for path in offers:
        for other, content in offers.items():
            path.with_name(other.name).write_bytes(content)
    damaged = next(before.node(1).folder.rglob("offers")) / "controller-2-999999-1-0-00000000.offer"
    damaged.touch()
    assert "wrong checksum" in export(before.node(1), 2)
    damaged.unlink()
    snapshots = [Path(export(node, 0)) for node in before.nodes]
    assert len({(path.name, path.read_bytes()) for path in snapshots}) == 1

    def check_metadata(cluster: Cluster) -> None:
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        listed = admin.list_topics(timeout=TIMEOUT_S).topics
        assert {name: len(listed[name].partitions) for name in topics} == topics
        resource = ConfigResource(ConfigResource.Type.TOPIC, "kept")
        assert admin.describe_configs([resource])[resource].result(TIMEOUT_S)["retention.ms"].value == "987654321"
        users: Any = admin.describe_user_scram_credentials(["alice"])
        found = users["alice"].result(TIMEOUT_S)
        assert [info.iterations for info in found.scram_credential_infos] == [4096]
        any_: Any = None  # The type stubs do not allow None, although the library does.
        everything = AclBindingFilter(
            ResourceType.ANY, any_, ResourcePatternType.ANY, any_, any_, AclOperation.ANY, AclPermissionType.ANY
        )
        assert admin.describe_acls(everything).result(TIMEOUT_S) == [rule]

    assert [*tmp_path.rglob(MANIFEST)]
    with Cluster(APACHE, tmp_path, 3, values) as apache:
        check_metadata(apache)
        assert not [*tmp_path.rglob(MANIFEST)], "a manifest must not describe files that Apache Kafka changes"
        second = read(apache.bootstrap, "readers", RECORDS - READ)
        assert [int(value) for value in first + second] == list(range(RECORDS))
        write(apache.bootstrap, range(RECORDS, RECORDS + 10))
        stop_apache(apache)
    with Cluster(OURS, tmp_path, 3, values) as after:
        check_metadata(after)
        assert [int(value) for value in read(after.bootstrap, "readers", 10)] == list(range(RECORDS, RECORDS + 10))
