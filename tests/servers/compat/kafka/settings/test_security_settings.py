"""The TLS, SASL and authorizer settings in the forms that deployments use, on Quorate and on Apache Kafka.

One broker has a listener for each case. Its certificates are for another host, and its users are in a JAAS file.
"""

import hashlib
import logging
import socket
import ssl
import subprocess
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import jwt
import pytest
import trustme
from confluent_kafka import Producer
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.serialization import pkcs12
from cryptography.x509 import load_pem_x509_certificates
from kafka.net.sasl.scram import ScramClient
from tests.support.kafka import APACHE, OURS, Cluster, java, why_no_apache
from tests.support.kafka_tokens import publish_key
from tests.support.kafka_wire import Fields, Wire
from tests.support.key_stores import PASSWORD, Holder, keytool, replaced, trust_store
from tests.support.limits import TIMEOUT_S
from tests.support.processes import SMALL_JAVA, free_ports, wait_until

setting = pytest.mark.setting

HOST = "127.0.0.1"
PACKAGE = "org.apache.kafka.common.security"
PLAIN = f"{PACKAGE}.plain.PlainLoginModule required"
BEARER = f"{PACKAGE}.oauthbearer.OAuthBearerLoginModule required"
KEY_PASSWORD = "another secret"
LISTENERS = {
    "PLAINTEXT": "PLAINTEXT",
    "SASL-INTERNAL": "SASL_SSL",
    **dict.fromkeys(("JKS", "PKCS12", "PEM", "MUTUAL", "OLD", "NEW"), "SSL"),
    **dict.fromkeys(("SECTION", "INLINE", "SHORT", "SIGNED", "LENIENT"), "SASL_PLAINTEXT"),
}
JAAS_FILE = f"""
// The section for all listeners without their own.
KafkaServer {{
    {PACKAGE}.scram.ScramLoginModule required;
    {PLAIN}
        username="node" password="${{node.password}}"
        user_node="${{node.password}}"
        /* user_former="former" */
        user_alice="a" user_bob="b";
}};
section.KafkaServer {{ {PLAIN} user_carol="c"; }};
KafkaClient {{ {PLAIN} username="client" password="client" user_client="client"; }};
"""


class Files:
    """The stores of a certificate that an intermediate CA has issued. Clients trust only the root."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.root = trustme.CA()
        self.authority = replaced(folder / "ca.pem", self.root.cert_pem.bytes())
        made = self.root.create_child_ca().issue_cert("elsewhere.example", common_name="node")
        self.chain = b"".join(blob.bytes() for blob in made.cert_chain_pems)
        key: Any = serialization.load_pem_private_key(made.private_key_pem.bytes(), None)
        # Java reads only the older encryption schemes from PEM.
        command = ["openssl", "pkcs8", "-topk8", "-v1", "PBE-SHA1-3DES", "-passout", f"pass:{KEY_PASSWORD}"]
        self.key = subprocess.run(command, input=made.private_key_pem.bytes(), capture_output=True, check=True).stdout
        self.pem = replaced(folder / "node.pem", self.chain + self.key)
        leaf, *issuers = load_pem_x509_certificates(self.chain)
        encryption = serialization.BestAvailableEncryption(PASSWORD.encode())
        source = folder / "source.p12"
        source.write_bytes(pkcs12.serialize_key_and_certificates(b"node", key, leaf, issuers, encryption))
        options = ("-srckeystore", str(source), "-srcstorepass", PASSWORD, "-srcalias", "node")
        keytool("-importkeystore", folder / "node.jks", "JKS", *options, "-destkeypass", KEY_PASSWORD)
        # The encryption of Java 8, whose files are still common.
        keytool("-importkeystore", folder / "node.p12", "PKCS12", *options, "-J-Dkeystore.pkcs12.legacy")
        self.clients = trustme.CA()
        trust_store(self.clients, folder / "clients.jks", "JKS")
        self.jaas = replaced(folder / "jaas.conf", JAAS_FILE.encode())
        self.token_key = publish_key(folder / "keys.json")


def settings_of(files: Files) -> dict[str, str]:
    folder = files.folder
    signed = {
        "oauthbearer.sasl.jaas.config": f"{BEARER};",
        "oauthbearer.sasl.server.callback.handler.class": f"{PACKAGE}.oauthbearer.OAuthBearerValidatorCallbackHandler",
        "sasl.enabled.mechanisms": "OAUTHBEARER",
    }
    inline = {
        "ssl.keystore.type": "PEM",
        "ssl.keystore.key": " ".join(files.key.decode().split()),
        "ssl.keystore.certificate.chain": files.chain.decode().replace("\n", "\\n"),
        "ssl.truststore.type": "PEM",
        "ssl.truststore.certificates": files.authority.read_text().strip().replace("\n", " \\\n    "),
    }
    pem = {"ssl.keystore.type": "PEM", "ssl.keystore.location": str(files.pem), "ssl.client.auth": "none"}
    by_listener = {
        "controller": inline,
        "sasl-internal": inline,
        "jks": {
            "ssl.keystore.location": str(folder / "node.jks"),
            "ssl.keystore.password": PASSWORD,
            "ssl.truststore.location": str(folder / "clients.jks"),
            "ssl.client.auth": "requested",
        },
        "pkcs12": {
            "ssl.keystore.type": "PKCS12",
            "ssl.keystore.location": str(folder / "node.p12"),
            "ssl.keystore.password": PASSWORD,
            "ssl.key.password": PASSWORD,
            "ssl.truststore.type": "PKCS12",
            "ssl.truststore.location": str(folder / "node.p12"),
            "ssl.truststore.password": PASSWORD,
        },
        "pem": pem,
        "mutual": {
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": str(files.pem),
            "ssl.truststore.location": str(folder / "clients.jks"),
            "ssl.principal.mapping.rules": "RULE:^CN=(?!unmapped)([^,]+).*$/$1/L",
        },
        "old": {
            **pem,
            "ssl.protocol": "TLS",
            "ssl.enabled.protocols": "TLSv1.2,TLSv1.1,TLSv1",
            "ssl.cipher.suites": "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_EMPTY_RENEGOTIATION_INFO_SCSV",
        },
        "new": {**pem, "ssl.protocol": "TLSv1.2", "ssl.cipher.suites": "TLS_AES_256_GCM_SHA384"},
        "section": {"sasl.enabled.mechanisms": "PLAIN", "sasl.server.max.receive.size": "2000"},
        "inline": {"plain.sasl.jaas.config": f"{PLAIN} user_dora='d' /* user_former=\"former\" */;"},
        "short": {
            "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256",
            "connections.max.reauth.ms": "1500",
            "scram-sha-256.connections.max.reauth.ms": "7200000",
        },
        "signed": {
            **signed,
            "sasl.oauthbearer.jwks.endpoint.url": (folder / "keys.json").as_uri(),
            "sasl.oauthbearer.expected.audience": "kafka",
            "sasl.oauthbearer.expected.issuer": "us",
            "connections.max.reauth.ms": "0",
        },
        "lenient": {
            **signed,
            "sasl.oauthbearer.jwks.endpoint.url": (folder / "keys.json").as_uri(),
            "sasl.oauthbearer.allow.unverified.audience": "true",
            "sasl.oauthbearer.allow.unverified.issuer": "true",
            "sasl.oauthbearer.clock.skew.seconds": "100000",
            "sasl.oauthbearer.sub.claim.name": "user",
        },
    }
    return {
        "listener.security.protocol.map": ",".join(map(":".join, [*LISTENERS.items(), ("CONTROLLER", "SASL_SSL")])),
        "inter.broker.listener.name": "SASL-INTERNAL",
        "sasl.enabled.mechanisms": "PLAIN",
        "sasl.mechanism.inter.broker.protocol": "PLAIN",
        "sasl.mechanism.controller.protocol": "PLAIN",
        "connections.max.reauth.ms": "3600000",
        "ssl.key.password": KEY_PASSWORD,
        "ssl.client.auth": "required",
        "ssl.endpoint.identification.algorithm": "",
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:node;User:alice;User:ANONYMOUS",
        **{f"listener.name.{name}.{key}": value for name, own in by_listener.items() for key, value in own.items()},
    }


class Broker:
    """The running broker, and connections to its listeners."""

    def __init__(self, kind: str, controllers: int, files: Files, folder: Path) -> None:
        self.files = files
        options = [
            f"-Djava.security.auth.login.config={files.jaas}",
            "-Dnode.password=hidden",
            f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={(files.folder / 'keys.json').as_uri()}",
        ]
        host = (HOST, ["env", f"KAFKA_OPTS={' '.join(options)}"])
        settings = settings_of(files)
        self.cluster = Cluster(kind, folder, 1, settings, [host], (*SMALL_JAVA, *options), controllers=controllers)
        (self.node,) = self.cluster.nodes
        self.ports = dict(zip(LISTENERS, [self.node.port, *free_ports(len(LISTENERS) - 1)], strict=True))
        own = ",".join(f"{name}://{HOST}:{port}" for name, port in self.ports.items())
        controller = "" if controllers else f",CONTROLLER://{HOST}:{self.node.controller_port}"
        with self.node.config.open("a") as file:
            file.write(f"listeners={own}{controller}\nadvertised.listeners={own}\n")

    def tls(self, holder: Holder | None = None) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self.files.authority)
        context.check_hostname = False
        if holder is not None:
            context.load_cert_chain(holder.pem, holder.key)
        return context

    def wire(self, listener: str, tls: ssl.SSLContext | None = None) -> Wire:
        return Wire(HOST, self.ports[listener], TIMEOUT_S, tls)

    def serves(self, listener: str, tls: ssl.SSLContext) -> bool:
        with suppress(OSError), self.wire(listener, tls) as wire:
            return bool(wire.request("ApiVersions", 0)["api_keys"])
        return False

    def negotiated(self, listener: str) -> tuple[str, ...]:
        with socket.create_connection((HOST, self.ports[listener])) as plain, self.tls().wrap_socket(plain) as secure:
            return (secure.cipher() or ())[:2]

    def accepts(self, listener: str, user: str, password: str) -> bool:
        with self.wire(listener) as wire:
            return not log_in(wire, user, password)["error_code"]

    def token_response(self, listener: str, **claims: object) -> Fields:
        """Return the response to a token. Its ``auth_bytes`` are empty if the token is accepted."""
        payload = {"iat": 1, "exp": int(time.time()) + 50_000, **claims}
        token = jwt.encode(payload, self.files.token_key, "RS256", {"kid": "k"})
        with self.wire(listener) as wire:
            wire.request("SaslHandshake", 1, mechanism="OAUTHBEARER")
            return wire.request("SaslAuthenticate", 2, auth_bytes=f"n,,\x01auth=Bearer {token}\x01\x01".encode())


def log_in(wire: Wire, user: str, password: str) -> Fields:
    assert wire.request("SaslHandshake", 1, mechanism="PLAIN")["error_code"] == 0
    return wire.request("SaslAuthenticate", 2, auth_bytes=f"\0{user}\0{password}".encode())


def is_super_user(wire: Wire) -> bool:
    everything = {"resource_type_filter": 1, "pattern_type_filter": 1, "operation": 1, "permission_type": 1}
    names = dict.fromkeys(("resource_name_filter", "principal_filter", "host_filter"))
    code = wire.request("DescribeAcls", 2, **everything, **names)["error_code"]
    assert code in (0, 31)
    return not code


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> Files:
    return Files(tmp_path_factory.mktemp("stores"))


@pytest.fixture(scope="module")
def broker(kind: str, controllers: int, files: Files, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Broker]:
    if kind == APACHE and (reason := why_no_apache()):
        pytest.skip(reason)
    found = Broker(kind, controllers, files, tmp_path_factory.mktemp("broker"))
    with found.cluster:
        with found.wire("PLAINTEXT") as wire:
            topic = {"name": "t", "num_partitions": 1, "replication_factor": 1}
            wire.request("CreateTopics", 5, topics=[topic], timeout_ms=60_000)
            salted = hashlib.pbkdf2_hmac("sha256", b"s", b"salt", 4096)
            user = {"name": "sam", "mechanism": 1, "iterations": 4096, "salt": b"salt", "salted_password": salted}
            wire.request("AlterUserScramCredentials", 0, deletions=[], upsertions=[user])
        found.cluster.wait_for_topic("t")
        yield found


pytestmark = pytest.mark.parametrize(
    ("kind", "controllers"),
    [(OURS, 0), pytest.param(OURS, 1, marks=pytest.mark.soak), pytest.param(APACHE, 0, marks=pytest.mark.soak)],
    ids=["combined", "separate", "apache"],
    scope="module",
)


# ---- TLS


@setting("ssl.keystore.key", "ssl.keystore.certificate.chain", "ssl.truststore.certificates", "ssl.key.password")
@setting("ssl.endpoint.identification.algorithm", "sasl.mechanism.controller.protocol")
def test_inline_pem_secures_the_nodes_own_listeners(broker: Broker) -> None:
    """The broker is registered, and the general ``ssl.client.auth`` does not apply to SASL_SSL."""
    with broker.wire("SASL-INTERNAL", broker.tls()) as wire:
        assert log_in(wire, "node", "hidden")["error_code"] == 0


@setting("ssl.keystore.type", "ssl.keystore.location", "ssl.keystore.password")
@pytest.mark.parametrize("listener", ["JKS", "PEM"])
def test_key_with_its_own_password_is_presented_with_its_chain(broker: Broker, listener: str) -> None:
    assert broker.serves(listener, broker.tls())


@setting("ssl.truststore.type", "ssl.truststore.location", "ssl.truststore.password")
def test_key_store_as_trust_store_trusts_only_its_own_certificate(broker: Broker, tmp_path: Path) -> None:
    own = broker.tls()
    own.load_cert_chain(broker.files.pem, password=KEY_PASSWORD)
    assert broker.serves("PKCS12", own)
    assert not broker.serves("PKCS12", broker.tls(Holder(broker.files.root, tmp_path, "other")))


@setting("ssl.client.auth")
def test_client_certificates(broker: Broker, tmp_path: Path) -> None:
    known, unknown = Holder(broker.files.clients, tmp_path, "known"), Holder(trustme.CA(), tmp_path, "unknown")
    for listener, anonymous in (("MUTUAL", False), ("JKS", True)):
        found = [broker.serves(listener, broker.tls(holder)) for holder in (known, unknown, None)]
        assert found == [True, False, anonymous]


@setting("ssl.principal.mapping.rules", "authorizer.class.name", "super.users")
def test_mapping_rules_apply_to_their_listener_only(broker: Broker, tmp_path: Path) -> None:
    tls = broker.tls(Holder(broker.files.clients, tmp_path, "ALICE"))
    with broker.wire("MUTUAL", tls) as mapped, broker.wire("JKS", tls) as unmapped:
        assert (is_super_user(mapped), is_super_user(unmapped)) == (True, False)


def test_certificate_that_matches_no_mapping_rule_is_refused(broker: Broker, tmp_path: Path) -> None:
    tls = broker.tls(Holder(broker.files.clients, tmp_path, "unmapped"))
    assert (broker.serves("MUTUAL", tls), broker.serves("JKS", tls)) == (False, True)


@setting("ssl.enabled.protocols", "ssl.cipher.suites")
def test_protocols_and_cipher_suites(broker: Broker) -> None:
    assert broker.negotiated("OLD") == ("ECDHE-ECDSA-AES128-GCM-SHA256", "TLSv1.2")
    # ssl.protocol does not limit the enabled protocols.
    assert broker.negotiated("NEW") == ("TLS_AES_256_GCM_SHA384", "TLSv1.3")


@pytest.mark.parametrize(
    ("listener", "options", "served"),
    [
        ("OLD", "-tls1_2", True),
        ("OLD", "-tls1_1 -cipher ALL:@SECLEVEL=0", False),
        ("NEW", "-tls1_2", False),
        ("NEW", "-ciphersuites TLS_AES_128_GCM_SHA256:TLS_AES_256_GCM_SHA384", True),
        ("NEW", "-ciphersuites TLS_AES_128_GCM_SHA256", False),
    ],
)
def test_only_the_enabled_protocols_and_suites_are_served(
    broker: Broker, listener: str, options: str, served: bool
) -> None:
    """The client sends ApiVersions. Python's own client cannot choose TLS 1.3 suites."""
    command = ["openssl", "s_client", "-quiet", "-connect", f"{HOST}:{broker.ports[listener]}", *options.split()]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as client:
        assert client.stdin is not None
        assert client.stdout is not None
        with suppress(BrokenPipeError), client.stdin:
            client.stdin.write(bytes.fromhex("0000000a 0012 0000 00000001 ffff"))
        response = client.stdout.read(4)
        client.kill()
    assert bool(response) == served


# ---- SASL


@setting("sasl.jaas.config")
def test_users_come_from_the_setting_then_the_listeners_section_then_the_general_one(broker: Broker) -> None:
    passwords = {"alice": "a", "carol": "c", "dora": "d", "former": "former", "client": "client"}
    for listener, user in (("INLINE", "dora"), ("SECTION", "carol"), ("SHORT", "alice")):
        assert [name for name in passwords if broker.accepts(listener, name, passwords[name])] == [user]


@setting("sasl.enabled.mechanisms")
def test_disabled_mechanism_is_refused(broker: Broker) -> None:
    with broker.wire("SECTION") as wire:
        response = wire.request("SaslHandshake", 1, mechanism="SCRAM-SHA-256")
        assert (response["error_code"], response["mechanisms"]) == (33, ["PLAIN"])
        with pytest.raises(ConnectionError):
            wire.frame()


@pytest.mark.parametrize("password", ["c", "wrong"])
def test_plain_after_handshake_version_0(broker: Broker, password: str) -> None:
    with broker.wire("SECTION") as wire:
        assert wire.request("SaslHandshake", 0, mechanism="PLAIN")["error_code"] == 0
        wire.send_frame(f"carol\0carol\0{password}".encode())
        if password == "wrong":
            with pytest.raises(ConnectionError):
                wire.frame()
        else:
            assert wire.frame() == b""
            assert wire.request("Metadata", 1, topics=[])["brokers"]


@setting("sasl.server.max.receive.size")
def test_bare_token_is_bounded(broker: Broker) -> None:
    with broker.wire("SECTION") as wire:
        wire.request("SaslHandshake", 1, mechanism="PLAIN")
        with pytest.raises(ConnectionError):
            wire.request("SaslAuthenticate", 2, auth_bytes=bytes(2001))
    with broker.wire("SECTION") as wire:
        wire.request("SaslHandshake", 0, mechanism="PLAIN")
        wire.send_frame(bytes(2001))
        with pytest.raises(ConnectionError):
            wire.frame()


def scram_succeeds(broker: Broker, password: str) -> bool:
    """Log in with kafka-python's SCRAM after SaslHandshake version 0."""
    client = ScramClient("sam", password, "SCRAM-SHA-256")
    with suppress(ConnectionError), broker.wire("SHORT") as wire:
        assert wire.request("SaslHandshake", 0, mechanism="SCRAM-SHA-256")["error_code"] == 0
        wire.send_frame(client.first_message())
        client.process_server_first_message(wire.frame())
        wire.send_frame(client.final_message())
        client.process_server_final_message(wire.frame())
        return bool(wire.request("Metadata", 1, topics=[])["brokers"])
    return False


def test_scram_after_handshake_version_0(broker: Broker) -> None:
    wait_until(lambda: scram_succeeds(broker, "s"), TIMEOUT_S, "the broker knows the user")
    assert not scram_succeeds(broker, "wrong")


@setting("sasl.server.callback.handler.class", "sasl.oauthbearer.jwks.endpoint.url")
@setting("sasl.oauthbearer.expected.audience", "sasl.oauthbearer.expected.issuer")
@setting("sasl.oauthbearer.allow.unverified.audience", "sasl.oauthbearer.allow.unverified.issuer")
@setting("sasl.oauthbearer.clock.skew.seconds", "sasl.oauthbearer.sub.claim.name")
def test_token_claims(broker: Broker) -> None:
    valid: dict[str, Any] = {"sub": "alice", "user": "alice", "iss": "us", "aud": "kafka"}
    changes: list[dict[str, Any]] = [{}, {"iss": "x"}, {"aud": "x"}, {"exp": int(time.time()) - 1000}, {"user": ""}]
    for listener, expected in (("SIGNED", "+---+"), ("LENIENT", "++++-")):
        responses = [broker.token_response(listener, **{**valid, **change}) for change in changes]
        assert "".join("-" if each["auth_bytes"] or each["error_code"] else "+" for each in responses) == expected


# ---- re-authentication


@setting("connections.max.reauth.ms")
def test_session_lifetime(broker: Broker) -> None:
    for listener, user, lifetime in (("SECTION", "carol", 3_600_000), ("SHORT", "alice", 1500)):
        with broker.wire(listener) as wire:
            assert log_in(wire, user, user[0])["session_lifetime_ms"] == lifetime
    # A token limits the session even without the setting.
    unlimited = broker.token_response("SIGNED", sub="alice", iss="us", aud="kafka")["session_lifetime_ms"]
    assert 40_000_000 < unlimited <= 50_000_000
    assert broker.token_response("LENIENT", user="alice")["session_lifetime_ms"] == 3_600_000


def test_expired_session_is_closed(broker: Broker) -> None:
    def closed() -> bool:
        time.sleep(0.1)
        with suppress(ConnectionError):
            return not wire.request("ApiVersions", 0)
        return True

    with broker.wire("SHORT") as wire:
        log_in(wire, "alice", "a")
        wait_until(closed, TIMEOUT_S, "the connection is closed")


def test_reauthentication_keeps_the_principal(broker: Broker) -> None:
    with broker.wire("SHORT") as wire:
        log_in(wire, "alice", "a")
        assert log_in(wire, "alice", "a")["session_lifetime_ms"] == 1500
    with broker.wire("SHORT") as wire:
        log_in(wire, "bob", "b")
        response = log_in(wire, "alice", "a")
        message = "Cannot change principals during re-authentication from User.bob: User.alice"
        assert (response["error_code"], response["error_message"]) == (58, message)
        with pytest.raises(ConnectionError):
            wire.frame()


def test_java_client_reauthenticates(broker: Broker) -> None:
    properties = f"""
        bootstrap.servers={HOST}:{broker.ports["SHORT"]}
        security.protocol=SASL_PLAINTEXT
        sasl.mechanism=PLAIN
        sasl.jaas.config={PLAIN} username="alice" password="a";
    """
    done = subprocess.run(java("Reauthentication", "t", properties), capture_output=True, text=True, timeout=TIMEOUT_S)
    assert done.stdout == "failed: 0\n", done.stderr


def test_librdkafka_reauthenticates(broker: Broker, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG, "librdkafka")
    errors: list[object] = []
    producer = Producer(
        {
            "bootstrap.servers": f"{HOST}:{broker.ports['SHORT']}",
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "PLAIN",
            "sasl.username": "alice",
            "sasl.password": "a",
            "debug": "broker",
            "logger": logging.getLogger("librdkafka"),
        }
    )

    def renewed_twice() -> bool:
        producer.produce("t", b"value", on_delivery=lambda error, _: errors.append(error))
        time.sleep(0.1)
        assert producer.flush(TIMEOUT_S) == 0
        return caplog.text.count("REAUTH -> AUTH") >= 2

    wait_until(renewed_twice, TIMEOUT_S, "the client has re-authenticated")
    assert renewed_twice()
    assert set(errors) == {None}
