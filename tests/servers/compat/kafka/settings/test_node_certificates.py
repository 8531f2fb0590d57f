"""The certificates and keys of Quorate's nodes: checks between nodes, reloading, and the errors that they log."""

import time
from pathlib import Path

import jwt
import pytest
import trustme
from tests.servers.compat.kafka.settings.topologies import combined_in_ci, separate_in_ci
from tests.support.kafka import OURS, Cluster
from tests.support.kafka_tokens import PACKAGE, publish_key
from tests.support.kafka_wire import Wire
from tests.support.key_stores import Holder, encrypted_key, replaced
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports, wait_until


def inline(holder: Holder, authority: trustme.CA | None) -> dict[str, str]:
    """Return the settings of a controller listener with mutual TLS. Every PEM text is on one line."""
    texts = {
        "ssl.keystore.key": encrypted_key(holder, "key"),
        "ssl.keystore.certificate.chain": holder.pem.read_bytes(),
    }
    if authority is not None:
        texts["ssl.truststore.certificates"] = trustme.CA().cert_pem.bytes() + authority.cert_pem.bytes()
    return {
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:SSL",
        "ssl.keystore.type": "PEM",
        "ssl.truststore.type": "PEM",
        "ssl.key.password": "key",
        "ssl.client.auth": "required",
        **{name: " ".join(text.decode().split()) for name, text in texts.items()},
    }


@pytest.mark.setting("ssl.endpoint.identification.algorithm", "ssl.truststore.certificates")
@separate_in_ci
def test_nodes_say_why_they_reject_a_certificate(controllers: int, tmp_path: Path) -> None:
    """The certificate is for another host. Once that check is off, the cluster starts."""
    authority = trustme.CA()
    settings = inline(Holder(authority, tmp_path, "node", host="elsewhere.example"), authority)
    cluster = Cluster(OURS, tmp_path, 2 - controllers, settings, controllers=controllers)
    node = cluster.nodes[-1]
    try:
        cluster.start()
        reason = "the certificate is not accepted: ip address mismatch"
        wait_until(lambda: reason in node.log(), TIMEOUT_S, "the node says why")
        assert "cannot connect to the listener CONTROLLER at 127.0.0.1:" in node.log()
    finally:
        cluster.close()
    for each in (*cluster.controllers, *cluster.nodes):
        with each.config.open("a") as file:
            file.write("ssl.endpoint.identification.algorithm=\n")
    with cluster:
        written = [path for each in cluster.nodes for path in each.folder.rglob("*") if path.is_file()]
    assert not [path for path in written if path.exists() and b"PRIVATE KEY" in path.read_bytes()]


def test_broker_says_that_its_own_certificate_is_rejected(tmp_path: Path) -> None:
    """Without a trust store, both nodes trust the system's authorities. Only the broker's certificate is not theirs."""
    authority = trustme.CA()
    system = ("127.0.0.1", ["env", f"SSL_CERT_FILE={replaced(tmp_path / 'ca.pem', authority.cert_pem.bytes())}"])
    cluster = Cluster(OURS, tmp_path, 1, inline(Holder(authority, tmp_path, "node"), None), [system], controllers=1)
    (node,) = cluster.nodes
    with node.config.open("a") as file:
        file.writelines(f"{name}={text}\n" for name, text in inline(Holder(trustme.CA(), tmp_path, "b"), None).items())
    try:
        cluster.start()
        wait_until(lambda: "alert unknown ca" in node.log(), TIMEOUT_S, "the broker says why")
    finally:
        cluster.close()


def test_broker_needs_no_key_to_connect_to_its_controller(tmp_path: Path) -> None:
    authority = trustme.CA()
    settings = {**inline(Holder(authority, tmp_path, "node"), authority), "ssl.client.auth": "none"}
    cluster = Cluster(OURS, tmp_path, 1, settings, controllers=1)
    (node,) = cluster.nodes
    lines = node.config.read_text().splitlines(keepends=True)
    node.config.write_text("".join(line for line in lines if not line.startswith("ssl.key")))
    with cluster:
        assert node.known_brokers() == {node.number}


def test_wrong_key_password_names_the_line_and_changes_nothing(tmp_path: Path) -> None:
    settings = {**inline(Holder(trustme.CA(), tmp_path, "node"), None), "ssl.key.password": "wrong"}
    (node,) = Cluster(OURS, tmp_path, 1, settings).nodes
    node.format()
    formatted = sorted(node.folder.rglob("*"))
    node.start()
    try:
        wait_until(lambda: not node.process.alive, TIMEOUT_S, "the node exits")
    finally:
        node.kill()
    line = [text.partition("=")[0] for text in node.config.read_text().splitlines()].index("ssl.keystore.key") + 1
    assert f"{node.config}:{line}: ssl.keystore.key: the password of the key is missing or wrong" in node.log()
    assert sorted(node.folder.rglob("*")) == formatted


@pytest.mark.setting("sasl.oauthbearer.jwks.endpoint.refresh.ms")
@combined_in_ci
def test_replaced_signing_key_is_loaded(controllers: int, tmp_path: Path) -> None:
    """The new key has the old key's ID, so only the periodic refresh finds it."""
    keys = tmp_path / "keys.json"
    publish_key(keys)
    settings = {
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,TOKENS:SASL_PLAINTEXT",
        "sasl.enabled.mechanisms": "OAUTHBEARER",
        "sasl.jaas.config": f"{PACKAGE}.OAuthBearerLoginModule required;",
        "sasl.server.callback.handler.class": f"{PACKAGE}.OAuthBearerValidatorCallbackHandler",
        "sasl.oauthbearer.jwks.endpoint.url": keys.as_uri(),
        "sasl.oauthbearer.jwks.endpoint.refresh.ms": "100",
        "sasl.oauthbearer.expected.audience": "kafka",
        "sasl.oauthbearer.expected.issuer": "us",
    }
    cluster = Cluster(OURS, tmp_path, 1, settings, controllers=controllers)
    (node,), (port,) = cluster.nodes, free_ports(1)
    node.config.write_text(node.config.read_text().replace("listeners=", f"listeners=TOKENS://{node.host}:{port},"))

    def accepted() -> bool:
        time.sleep(0.25)
        with Wire(node.host, port, TIMEOUT_S) as wire:
            wire.request("SaslHandshake", 1, mechanism="OAUTHBEARER")
            return not wire.request("SaslAuthenticate", 2, auth_bytes=first.encode())["auth_bytes"]

    with cluster:
        claims = {"sub": "a", "iss": "us", "aud": "kafka", "iat": 1, "exp": 1 << 32}
        first = f"n,,\x01auth=Bearer {jwt.encode(claims, publish_key(keys), 'RS256', {'kid': 'k'})}\x01\x01"
        wait_until(accepted, TIMEOUT_S, "the new key is in use")
