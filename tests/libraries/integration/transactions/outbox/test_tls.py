"""The relay with TLS to its database, and with SASL over TLS to Kafka."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
import trustme
from tests.libraries.support.bank import until
from tests.libraries.support.outboxes import Database
from tests.support.certificates import issue
from tests.support.clusters import running_cluster
from tests.support.databases import Postgres, xa_server

from quorate.outbox import Backlog, DatabaseError, Relay
from quorate.testing import Kafka, KafkaService

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("servers")]


@pytest.fixture(scope="module")
def kafka() -> Iterator[KafkaService]:
    with running_cluster(kafka=Kafka(1, sasl="PLAIN", tls=True)) as cluster:
        yield cluster.kafka


@pytest.mark.parametrize("kind", ["postgresql", "mysql"])
def test_relay_verifies_the_database(kind: str, kafka: KafkaService, tmp_path: Path) -> None:
    server = Postgres(tmp_path / kind) if kind == "postgresql" else xa_server(tmp_path / kind)
    authority, ca, wrong_ca = trustme.CA(), server.folder / "ca.pem", tmp_path / "wrong.pem"
    authority.cert_pem.write_to_path(ca)
    trustme.CA().cert_pem.write_to_path(wrong_ca)
    cert, key = issue(authority, server.folder, "server")
    Path(key).chmod(0o600)
    shutil.chown(key, server.folder.owner())
    if kind == "postgresql":
        server.settings |= {"ssl": "on", "ssl_cert_file": cert, "ssl_key_file": key}
        url = f"{server.url}?sslmode=verify-full&sslrootcert="
    else:
        server.settings |= {"ssl-ca": str(ca), "ssl-cert": cert, "ssl-key": key}
        url = f"{server.url}?ssl_cert={cert}&ssl_key={key}&ssl_ca="
    with server, Database(server).tables() as database:
        database.add(kind, (1, "a"))
        with pytest.raises(DatabaseError, match="certificate verify failed"):
            Backlog(f"{url}{wrong_ca}").status()
        if kind == "mysql":
            database.run("create user relay require x509")
            with pytest.raises(DatabaseError, match="No database selected"):  # The certificate has been accepted.
                Backlog(f"{url}{ca}".replace("tester", "relay").replace("/test?", "/?")).status()
        with Relay(f"{url}{ca}", kafka.confluent_config()):
            until(lambda: not database.payloads(), "the relay has published the event")
    assert [record.value for record in kafka.records(f"outbox.event.{kind}")] == [b"a"]


def test_relay_reports_a_broker_that_it_cannot_verify(postgres: Database, kafka: KafkaService, tmp_path: Path) -> None:
    trustme.CA().cert_pem.write_to_path(tmp_path / "wrong.pem")
    postgres.add("order", (1, "kept"))
    settings = {**kafka.confluent_config(), "ssl.ca.location": str(tmp_path / "wrong.pem"), "message.timeout.ms": 500}
    with Relay(postgres.url, settings) as relay:
        until(lambda: "Kafka has not acknowledged" in relay.error, "the relay reports the failure")
    assert postgres.payloads() == ["kept"]
