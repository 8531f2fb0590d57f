"""TLS and SASL listeners configured with Kafka's settings, for librdkafka clients and between nodes."""

import sys
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import trustme
from confluent_kafka import KafkaError, KafkaException, Producer
from confluent_kafka import admin as administration
from confluent_kafka.admin import AdminClient
from tests.support.kafka import format_file
from tests.support.limits import TIMEOUT_S
from tests.support.processes import ServerProcess, free_ports, wait_until

pytestmark = pytest.mark.slow

HOST = "127.0.0.1"
PLAIN_MODULE = "org.apache.kafka.common.security.plain.PlainLoginModule"


class Secured:
    """Two nodes. Clients use SASL_SSL, the nodes use mutual TLS, and the controllers also require a password."""

    def __init__(self, folder: Path) -> None:
        authority = trustme.CA()
        authority.cert_pem.write_to_path(str(folder / "ca.pem"))
        authority.issue_cert(HOST).private_key_and_cert_chain_pem.write_to_path(str(folder / "node.pem"))
        self.authority = str(folder / "ca.pem")
        ports = free_ports(6)
        self.bootstrap = ",".join(f"{HOST}:{port}" for port in ports[:2])
        voters = ",".join(f"{number}@{HOST}:{port}" for number, port in enumerate(ports[4:], 1))
        self.nodes = []
        for number in (1, 2):
            outside, inside, controller = ports[number - 1], ports[number + 1], ports[number + 3]
            file = folder / f"{number}.properties"
            file.write_text(
                f"""
                process.roles=broker,controller
                node.id={number}
                controller.quorum.voters={voters}
                listeners=OUTSIDE://{HOST}:{outside},INSIDE://{HOST}:{inside},CONTROLLER://{HOST}:{controller}
                controller.listener.names=CONTROLLER
                inter.broker.listener.name=INSIDE
                listener.security.protocol.map=OUTSIDE:SASL_SSL,INSIDE:SSL,CONTROLLER:SASL_SSL
                log.dirs={folder / str(number)}
                default.replication.factor=2
                min.insync.replicas=2
                ssl.keystore.type=PEM
                ssl.keystore.location={folder / "node.pem"}
                ssl.truststore.type=PEM
                ssl.truststore.location={folder / "ca.pem"}
                ssl.client.auth=required
                ssl.principal.mapping.rules=RULE:^.*$/node/
                authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
                super.users=User:node;User:root
                listener.name.outside.ssl.client.auth=none
                listener.name.outside.sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-512
                sasl.mechanism.controller.protocol=PLAIN
                listener.name.controller.sasl.enabled.mechanisms=PLAIN
                listener.name.controller.plain.sasl.jaas.config={PLAIN_MODULE} \\
                    required username="node" password="hidden" user_node="hidden";
                listener.name.outside.plain.sasl.jaas.config={PLAIN_MODULE} \\
                    required user_alice="secret" user_root="secret";
                """
            )
            format_file(file)
            self.nodes.append(
                ServerProcess([sys.executable, "-m", "quorate", "kafka", str(file)], folder / f"{number}.log")
            )

    def client(self, **others: str) -> dict[str, Any]:
        return {
            "bootstrap.servers": self.bootstrap,
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": self.authority,
            "sasl.mechanism": "PLAIN",
            "sasl.username": "alice",
            "sasl.password": "secret",
            **{name.replace("_", "."): value for name, value in others.items()},
        }


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Secured]:
    cluster = Secured(tmp_path_factory.mktemp("secured"))
    try:
        for node in cluster.nodes:
            node.start()
        yield cluster
    finally:
        for node in cluster.nodes:
            node.kill()


def write(settings: dict[str, Any], topic: str = "guarded") -> None:
    errors: list[object] = []
    producer = Producer(settings)
    producer.produce(topic, b"a", on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(TIMEOUT_S) == 0
    assert errors == [None]


def allow(secured: Secured, user: str) -> None:
    """Allow the user to write and create the topic. Wait until both brokers have applied all changes so far."""
    acls: Any = administration
    rights = [(acls.ResourceType.TOPIC, "guarded", "WRITE"), (acls.ResourceType.TOPIC, "guarded", "CREATE")]
    entries = [
        acls.AclBinding(
            type_,
            name,
            acls.ResourcePatternType.LITERAL,
            f"User:{user}",
            "*",
            acls.AclOperation[operation],
            acls.AclPermissionType.ALLOW,
        )
        for type_, name, operation in rights
    ]
    admin = AdminClient(secured.client(sasl_username="root"))
    for created in admin.create_acls(entries).values():
        created.result(TIMEOUT_S)
    # As a barrier, both brokers must replicate a topic that follows these ACLs in the metadata log.
    write(secured.client(sasl_username="root"), f"barrier-{uuid.uuid4()}")


def test_plain(secured: Secured) -> None:
    allow(secured, "alice")
    write(secured.client())


def test_write_without_acl_is_denied(secured: Secured) -> None:
    allow(secured, "alice")
    errors: list[Any] = []
    producer = Producer(secured.client())
    producer.produce("other", b"a", on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(TIMEOUT_S) == 0
    assert [error.code() for error in errors] == [KafkaError.TOPIC_AUTHORIZATION_FAILED]


def test_scram(secured: Secured) -> None:
    admin = AdminClient(secured.client(sasl_username="root"))
    scram: Any = administration  # The type stubs do not export the names below.
    info = scram.ScramCredentialInfo(scram.ScramMechanism.SCRAM_SHA_512, 4096)
    change = scram.UserScramCredentialUpsertion("bob", info, b"password", b"salt")
    admin.alter_user_scram_credentials([change])["bob"].result(TIMEOUT_S)
    allow(secured, "bob")
    write(secured.client(sasl_mechanism="SCRAM-SHA-512", sasl_username="bob", sasl_password="password"))


def test_wrong_password_is_rejected(secured: Secured) -> None:
    reasons: list[str] = []
    settings = secured.client(sasl_password="wrong")
    settings["error_cb"] = lambda error: reasons.append(str(error))
    admin = AdminClient(settings)
    with pytest.raises(KafkaException):
        admin.list_topics(timeout=3)
    # A node that is still starting causes other errors first.
    wait_until(
        lambda: admin.poll(0.1) >= 0 and any("Invalid username or password" in reason for reason in reasons),
        TIMEOUT_S,
        "the client reports the wrong password",
    )
