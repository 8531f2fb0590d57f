"""The Kafka participant's connections, with TLS, SASL and ACLs, to a broker of Quorate and one of Apache Kafka."""

import asyncio
import hashlib
import os
import socket
import ssl
import time
import traceback
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

import jwt
import pytest
import trustme
from cryptography.hazmat.primitives import serialization
from tests.libraries.unit.transactions.memory import MemoryLog
from tests.support.kafka import APACHE, OURS, Cluster, why_no_apache
from tests.support.kafka_observer import TRANSACTION_SETTINGS, Observer
from tests.support.kafka_wire import Wire
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports, wait_until

from quorate import transactions
from quorate.common.time_units import SECOND
from quorate.errors import UsageError
from quorate.servers.kafka.protocol import Api, Message
from quorate.transactions.errors import AbortedError, ConfigurationError, ConnectionBrokenError, StepTimeoutError
from quorate.transactions.executors.aio import AsyncExecutor
from quorate.transactions.executors.blocking import BlockingExecutor
from quorate.transactions.kafka import PooledTransport, transport
from quorate.transactions.protocol.flow import Done, Flow, gather, with_timeout
from quorate.transactions.sync import Coordinator

HOST = "127.0.0.1"
PACKAGE = "org.apache.kafka.common.security"
PASSWORD = "s3cret, = ü"
LISTENERS = {
    "PLAINTEXT": "PLAINTEXT",
    "TLS": "SSL",
    "MUTUAL": "SSL",
    "SASL": "SASL_PLAINTEXT",
    "BOTH": "SASL_SSL",
    "SHORT": "SASL_PLAINTEXT",
}
SESSION_MS = 2000


class Broker:
    """A broker with a listener for each protocol. Its certificate is for 127.0.0.1, and not for localhost."""

    def __init__(self, kind: str, folder: Path) -> None:
        authority = trustme.CA()
        self.cafile, self.other_cafile = folder / "ca.pem", folder / "other.pem"
        authority.cert_pem.write_to_path(self.cafile)
        trustme.CA().cert_pem.write_to_path(self.other_cafile)
        own = authority.issue_cert(HOST)
        (folder / "node.pem").write_bytes(pkcs8(own, "") + own.cert_chain_pems[0].bytes())
        client = authority.issue_cert("client.example", common_name="alice")
        self.certfile, self.keyfile = folder / "client.pem", folder / "client.key"
        client.cert_chain_pems[0].write_to_path(self.certfile)
        self.keyfile.write_bytes(pkcs8(client, PASSWORD))
        escaped = PASSWORD.replace("ü", "\\u00fc")
        scram = f"{PACKAGE}.scram.ScramLoginModule required;"
        logins = {
            "plain": f'{PACKAGE}.plain.PlainLoginModule required user_alice="{escaped}" user_bob="{escaped}";',
            "scram-sha-256": scram,
            "scram-sha-512": scram,
            "oauthbearer": f'{PACKAGE}.oauthbearer.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub="b";',
        }
        settings = {
            "listener.security.protocol.map": ",".join(map(":".join, LISTENERS.items())) + ",CONTROLLER:PLAINTEXT",
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": str(folder / "node.pem"),
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": str(self.cafile),
            "ssl.principal.mapping.rules": "RULE:^.*CN=([^,]+).*$/$1/",
            "listener.name.mutual.ssl.client.auth": "required",
            "sasl.enabled.mechanisms": ",".join(logins).upper(),
            **{
                f"listener.name.{listener}.{mechanism}.sasl.jaas.config": login
                for listener in ("sasl", "both")
                for mechanism, login in logins.items()
            },
            "listener.name.short.sasl.enabled.mechanisms": "PLAIN",
            "listener.name.short.plain.sasl.jaas.config": logins["plain"],
            "listener.name.short.plain.connections.max.reauth.ms": str(SESSION_MS),
            "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "super.users": "User:ANONYMOUS;User:alice",
            **TRANSACTION_SETTINGS,
        }
        self.cluster = Cluster(kind, folder, 1, settings)
        self.observer = Observer(self.cluster)
        (self.node,) = self.cluster.nodes
        self.ports = dict(zip(LISTENERS, [self.node.port, *free_ports(len(LISTENERS) - 1)], strict=True))
        listeners = ",".join(f"{name}://{HOST}:{port}" for name, port in self.ports.items())
        with self.node.config.open("a") as file:
            file.write(f"listeners={listeners},CONTROLLER://{HOST}:{self.node.controller_port}\n")
            file.write(f"advertised.listeners={listeners}\n")

    def admin(self, api: str, version: int, **fields: Any) -> Message:
        with Wire(HOST, self.node.port, TIMEOUT_S) as wire:
            return wire.request(api, version, **fields)

    def add_scram_user(self) -> None:
        for number, name in enumerate(("sha256", "sha512"), 1):
            salted = hashlib.pbkdf2_hmac(name, PASSWORD.encode(), b"salt", 4096)
            user = {"name": "alice", "mechanism": number, "iterations": 4096, "salt": b"salt"}
            self.admin("AlterUserScramCredentials", 0, deletions=[], upsertions=[{**user, "salted_password": salted}])

        def accepted() -> bool:
            try:
                return bool(self.ask("SASL", **login("SCRAM-SHA-512")))
            except ConfigurationError:
                return False

        wait_until(accepted, TIMEOUT_S, "the broker knows the SCRAM user")

    def allow_bob(self, kind: str, name: str, operation: str) -> None:
        """Add an ACL for the resources with this prefix, and wait until the broker has it."""
        resource = {"topic": 2, "group": 3, "transactional id": 5}[kind]
        acl = {"operation": {"read": 3, "write": 4}[operation], "permission_type": 3}
        entry = {"resource_type": resource, "resource_name": name, "resource_pattern_type": 4, "host": "*"}
        self.admin("CreateAcls", 2, creations=[{**acl, **entry, "principal": "User:bob"}])
        wanted = {"resource_type_filter": resource, "resource_name_filter": name, "pattern_type_filter": 4}
        anybody = {"principal_filter": None, "host_filter": None}
        wait_until(lambda: self.admin("DescribeAcls", 2, **acl, **wanted, **anybody)["resources"], TIMEOUT_S, "the ACL")

    def participant(self, listener: str, **changed: Any) -> transactions.Kafka:
        return transactions.Kafka("events", f"{HOST}:{self.ports[listener]}", **self.settings(listener), **changed)

    def committed(self, topic: str) -> list[bytes]:
        """Return the values that a read_committed consumer gets. No transaction may be open."""
        self.observer.wait_for_markers()
        assert self.observer.unfinished() == {}
        return [value for _, value in self.observer.read_committed(topic, [0])]

    def settings(self, listener: str) -> dict[str, Any]:
        found: dict[str, Any] = {"security_protocol": LISTENERS[listener]}
        if LISTENERS[listener].endswith("SSL"):
            found["ssl_cafile"] = self.cafile
        if listener == "MUTUAL":
            found |= {"ssl_certfile": self.certfile, "ssl_keyfile": self.keyfile, "ssl_password": PASSWORD}
        return found

    def transport(self, listener: str, most: int = 2, **changed: Any) -> closing[PooledTransport]:
        return closing(transport("events", most, **{**self.settings(listener), **changed}))

    def metadata(self, through: PooledTransport, listener: str, host: str = HOST) -> Flow[Message]:
        return through.request("ask", (host, self.ports[listener]), Api.METADATA, 12, {"topics": []})

    def ask(self, listener: str, host: str = HOST, **changed: Any) -> Message:
        with self.transport(listener, **changed) as through:
            response: Message = run(self.metadata(through, listener, host))
        return response


def pkcs8(certificate: trustme.LeafCert, password: str) -> bytes:
    key = serialization.load_pem_private_key(certificate.private_key_pem.bytes(), None)
    encryption = serialization.BestAvailableEncryption(password.encode()) if password else serialization.NoEncryption()
    return key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption)


def token(lifetime: int = 3600) -> str:
    now = int(time.time())
    return jwt.encode({"sub": "alice", "iat": now - 7200, "exp": now + lifetime}, "", "none")


def login(mechanism: str, user: str = "alice", password: str = PASSWORD) -> dict[str, Any]:
    if mechanism == "OAUTHBEARER":
        return {"sasl_mechanism": mechanism, "sasl_oauth_token_provider": token, "sasl_oauth_extensions": {"a": "b"}}
    return {"sasl_mechanism": mechanism, "sasl_username": user, "sasl_password": password}


def run(flow: Flow[Any], asynchronous: bool = False, steps: list[str] | None = None) -> Any:
    """Run a flow, and append the names of its steps to ``steps``."""

    def watch(when: str, point: str) -> None:
        if when == "before" and steps is not None:
            steps.append(point)

    if asynchronous:
        return asyncio.run(AsyncExecutor(watch).run(flow))
    with ThreadPoolExecutor() as threads:
        return BlockingExecutor(watch, threads).run(flow)


@pytest.fixture(scope="module", params=[OURS, pytest.param(APACHE, marks=pytest.mark.soak)])
def broker(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Broker]:
    if request.param == APACHE and (reason := why_no_apache()):
        pytest.skip(reason)
    found = Broker(request.param, tmp_path_factory.mktemp("broker"))
    with found.cluster:
        found.add_scram_user()
        found.observer.create_internal_topics()
        yield found


both_executors = pytest.mark.parametrize("asynchronous", [False, True], ids=["blocking", "asyncio"])
MECHANISMS = ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER")
CASES = [
    *[(listener, "") for listener in ("PLAINTEXT", "TLS", "MUTUAL")],
    *[(listener, mechanism) for listener in ("SASL", "BOTH") for mechanism in MECHANISMS],
]


@both_executors
@pytest.mark.parametrize(("listener", "mechanism"), CASES)
def test_requests_share_a_bounded_number_of_connections(
    broker: Broker, listener: str, mechanism: str, asynchronous: bool
) -> None:
    steps: list[str] = []
    with broker.transport(listener, **(login(mechanism) if mechanism else {})) as through:
        results = run(gather([broker.metadata(through, listener) for _ in range(6)]), asynchronous, steps)
    ports = [one.value["brokers"][0]["port"] if isinstance(one, Done) else one.error for one in results]
    assert ports == [broker.ports[listener]] * 6
    assert steps.count("events: connect") == 2


def test_transactions_commit_over_tls_and_sasl(broker: Broker, tmp_path: Path, log_store: str) -> None:
    """One coordinator is blocking and has a client certificate. The other is on asyncio, and its token is in a file."""
    broker.observer.create_topic("secured", 1)
    events = broker.participant("MUTUAL")
    with (
        Coordinator(log_store, [events], timeout=TIMEOUT_S) as coordinator,
        coordinator.transaction() as tx,
    ):
        tx.enlist(events).send("secured", "certificate")
    (tmp_path / "token").write_text(f"{token()}\n")
    (tmp_path / "transactions.toml").write_text(
        f"""
        [transactions]
        space = "default"
        decisions = "{log_store}"
        timeout = {TIMEOUT_S}

        [[participants]]
        name = "events"
        kind = "kafka"
        bootstrap_servers = "{HOST}:{broker.ports["BOTH"]}"
        security_protocol = "SASL_SSL"
        ssl_cafile = "{broker.cafile}"
        sasl_mechanism = "OAUTHBEARER"
        sasl_oauth_token_file = "token"
        sasl_oauth_extensions = {{ logicalCluster = "shop" }}
        """
    )

    async def commit() -> None:
        async with (
            transactions.Coordinator.from_file(tmp_path / "transactions.toml") as other,
            other.transaction() as tx,
        ):
            (await tx.enlist("events")).send("secured", "token")

    asyncio.run(commit())
    assert broker.committed("secured") == [b"certificate", b"token"]


def test_a_wrong_password_stops_the_coordinator_at_its_start(broker: Broker, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.transactions.engine.CHECK_TIMEOUT", round(TIMEOUT_S * SECOND))
    events = broker.participant("BOTH", **login("PLAIN", password="wrong"))
    with pytest.raises(ConfigurationError, match="SASL PLAIN failed"), Coordinator(MemoryLog(), [events]):
        pass


def test_each_missing_acl_is_a_no_vote(broker: Broker, monkeypatch: pytest.MonkeyPatch) -> None:
    """The test also shows that these ACLs are enough, for recovery too."""
    monkeypatch.setattr("quorate.transactions.engine.CHECK_TIMEOUT", round(TIMEOUT_S * SECOND))
    for topic in ("open", "closed", "input"):
        broker.observer.create_topic(topic, 1)
    events = broker.participant("BOTH", **login("PLAIN", "bob"))

    def commit() -> None:
        with coordinator.transaction() as tx:
            producer = tx.enlist(events)
            producer.send("open", "one")
            producer.send("closed", "other")
            producer.send_offsets({("input", 0): 7}, "readers")

    with closing(Coordinator(MemoryLog(), [events], space="acls", timeout=TIMEOUT_S)) as coordinator:
        with pytest.raises(ConfigurationError, match=r"Write on the transactional ids with the prefix quorate\.acls\."):
            coordinator.start()
        broker.allow_bob("topic", "open", "write")
        for error, acl in (
            ("topic closed: TOPIC_AUTHORIZATION_FAILED", ("topic", "closed", "read")),
            ("TRANSACTIONAL_ID_AUTHORIZATION_FAILED", ("transactional id", "quorate.acls.events.", "write")),
            ("topic input: TOPIC_AUTHORIZATION_FAILED", ("topic", "input", "read")),
            ("readers: GROUP_AUTHORIZATION_FAILED", ("group", "readers", "read")),
            ("closed-0: TOPIC_AUTHORIZATION_FAILED", ("topic", "closed", "write")),
        ):
            with pytest.raises(AbortedError, match=error):
                commit()
            broker.allow_bob(*acl)
        assert (broker.committed("open"), broker.observer.offsets(["readers"], "input")) == ([], [0])
        commit()
        assert coordinator.sweep().unreachable == {}
    assert (broker.committed("open"), broker.committed("closed")) == ([b"one"], [b"other"])
    assert broker.observer.offsets(["readers"], "input") == [7]


def test_a_context_of_the_application_is_used(broker: Broker) -> None:
    assert broker.ask("TLS", ssl_cafile=None, ssl_context=ssl.create_default_context(cafile=broker.cafile))


def test_the_certificate_and_its_host_name_are_checked(broker: Broker) -> None:
    for cafile in (broker.other_cafile, None):
        with pytest.raises(ConfigurationError, match=r"events: 127.0.0.1:\d+: TLS failed: the certificate is not acc"):
            broker.ask("TLS", ssl_cafile=cafile)
    with pytest.raises(ConfigurationError, match="hostname mismatch"):
        broker.ask("TLS", "localhost")
    assert broker.ask("TLS", "localhost", ssl_check_hostname=False)


def test_a_missing_client_certificate_is_named(broker: Broker) -> None:
    # A reset may overtake the broker's alert.
    with pytest.raises((ConfigurationError, ConnectionBrokenError), match="certificate"):
        broker.ask("MUTUAL", ssl_certfile=None, ssl_keyfile=None, ssl_password=None)


@pytest.mark.parametrize("mechanism", MECHANISMS)
def test_wrong_credentials_are_refused_and_not_shown(broker: Broker, mechanism: str) -> None:
    secret = token(-3600)
    settings = login(mechanism, password=secret)
    if mechanism == "OAUTHBEARER":
        settings["sasl_oauth_token_provider"] = lambda: secret
    with pytest.raises(ConfigurationError, match=f"SASL {mechanism} failed") as raised:
        broker.ask("BOTH", **settings)
    assert secret not in str(raised.value)


def test_a_failure_of_the_token_provider_is_temporary_and_not_shown(broker: Broker) -> None:
    def provider() -> str:
        raise OSError(PASSWORD)

    with pytest.raises(ConnectionBrokenError, match=r"sasl_oauth_token_provider raised OSError$") as raised:
        broker.ask("SASL", sasl_mechanism="OAUTHBEARER", sasl_oauth_token_provider=provider)
    assert PASSWORD not in "".join(traceback.format_exception(raised.value))
    with pytest.raises(ConfigurationError, match="returned no bearer token"):
        broker.ask("SASL", sasl_mechanism="OAUTHBEARER", sasl_oauth_token_provider=lambda: None)


@pytest.mark.parametrize(
    ("listener", "settings", "expected"),
    [
        ("TLS", {"security_protocol": "PLAINTEXT", "ssl_cafile": None}, "listener expects? TLS"),
        ("PLAINTEXT", {"security_protocol": "SSL"}, "does the listener use TLS"),
        ("SASL", {"security_protocol": "PLAINTEXT"}, "does the listener expect SASL"),
        ("PLAINTEXT", {"security_protocol": "SASL_PLAINTEXT", **login("PLAIN")}, "the listener does not use SASL"),
        ("SHORT", login("SCRAM-SHA-256"), "SCRAM-SHA-256 is not accepted, the server supports PLAIN"),
    ],
)
def test_the_error_for_another_protocol_says_what_to_change(
    broker: Broker, listener: str, settings: dict[str, Any], expected: str
) -> None:
    with pytest.raises((ConfigurationError, ConnectionBrokenError), match=expected):
        broker.ask(listener, **settings)


def test_an_unsupported_version_is_not_sent(broker: Broker) -> None:
    with broker.transport("PLAINTEXT") as through, pytest.raises(ConfigurationError, match="expected version 99"):
        run(through.request("ask", (HOST, broker.node.port), Api.END_TXN, 99, {}))


def test_a_connection_is_replaced_when_its_session_ends(broker: Broker) -> None:
    steps: list[str] = []

    def replaced() -> bool:
        began = time.monotonic()
        try:
            run(broker.metadata(through, "SHORT"), steps=steps)
        except ConnectionBrokenError:
            # Only a stall of the machine lets the session end between the check and the request.
            assert time.monotonic() - began > SESSION_MS / 1000 * 0.2
        return steps.count("events: connect") == 2

    with broker.transport("SHORT", **login("PLAIN")) as through:
        wait_until(replaced, TIMEOUT_S, "the connection is replaced")


@both_executors
@pytest.mark.parametrize("listener", ["PLAINTEXT", "TLS"])
def test_a_request_larger_than_the_socket_buffer_waits_in_a_thread(
    broker: Broker, listener: str, asynchronous: bool
) -> None:
    partition = {"index": 0, "records": bytes(16 << 20)}
    large = {"acks": -1, "timeout_ms": 60_000, "topic_data": [{"name": "absent", "partition_data": [partition]}]}
    address = (HOST, broker.ports[listener])
    steps: list[str] = []
    with broker.transport(listener) as through:
        for request in (large, {**large, "topic_data": []}):
            run(broker.metadata(through, listener))
            flow = through.request("produce", address, Api.PRODUCE, 12, request)
            broker.node.pause()
            try:
                os.waitpid(broker.node.process.pid, os.WUNTRACED)
                with pytest.raises(StepTimeoutError):
                    run(with_timeout(0.05, flow), asynchronous, steps)
            finally:
                broker.node.resume()
        assert steps == ["produce", "produce: send the rest", "produce"]
        # The late responses reach no other request.
        response = run(through.request("produce", address, Api.PRODUCE, 12, large), asynchronous, steps)
    assert steps[3] == "events: connect"
    assert response["responses"][0]["partition_responses"][0]["error_code"]


def test_a_forked_child_leaves_the_connections_to_its_parent(broker: Broker) -> None:
    steps: list[str] = []
    with broker.transport("TLS") as through:
        run(broker.metadata(through, "TLS"), steps=steps)
        child = os.fork()
        if child == 0:
            try:
                run(broker.metadata(through, "TLS"), steps=steps)
                through.close()
            finally:
                os._exit(steps.count("ask") + steps.count("events: connect"))
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 4
        run(broker.metadata(through, "TLS"), steps=steps)
    assert steps == ["events: connect", "ask", "ask"]


@pytest.mark.parametrize("listener", ["PLAINTEXT", "TLS"])
def test_an_idle_connection_that_was_closed_is_not_used(broker: Broker, listener: str) -> None:
    with broker.transport(listener) as through:
        run(broker.metadata(through, listener))
        (connection,) = through._pools[HOST, broker.ports[listener]]._idle
        with socket.socket(fileno=os.dup(connection.fileno())) as duplicate:
            # The broker closes its side in response.
            duplicate.shutdown(socket.SHUT_WR)
        wait_until(lambda: connection.state() == "broken", TIMEOUT_S, "the broker closes the connection")
        assert run(broker.metadata(through, listener))


@pytest.mark.parametrize(
    ("response", "expected"),
    [(b"HTTP/1.1 400 Bad Request\r\n", "invalid frame size"), (b"\0\0\0\x0a\0\0\0\x07" + bytes(6), "does not belong")],
)
def test_another_kind_of_server_is_an_error(response: bytes, expected: str) -> None:
    with socket.create_server((HOST, 0)) as server, ThreadPoolExecutor() as threads:
        flow = transport("events", 1).request("ask", server.getsockname(), Api.METADATA, 12, {})
        result = threads.submit(run, flow)
        with server.accept()[0] as client:
            client.sendall(response)
            with pytest.raises(ConnectionBrokenError, match=expected):
                result.result()


def test_hung_broker_takes_none_of_the_executors_threads() -> None:
    """Other participants and the decision log need them."""
    with ThreadPoolExecutor(1) as threads, socket.create_server((HOST, 0)) as server:
        threads.shutdown()
        with closing(transport("events", 1)) as through:
            flow = with_timeout(0.05, through.request("ask", server.getsockname(), Api.METADATA, 12, {}))
            with pytest.raises(StepTimeoutError):
                BlockingExecutor(threads=threads).run(flow)


def test_participant_belongs_to_one_coordinator() -> None:
    """With a second one, the first one's branches would be written to a log that its recovery does not read."""
    events = transactions.Kafka("events", "kafka1:9092")
    with (
        closing(Coordinator(MemoryLog(), [events])),
        pytest.raises(UsageError, match="already belongs to a coordinator"),
    ):
        Coordinator(MemoryLog(), [events])
