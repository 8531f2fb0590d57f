"""A Kafka node (Apache Kafka or Quorate) with OAUTHBEARER listeners, and a token issuer for it."""

import json
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from types import TracebackType
from typing import Any

import jwt
from cryptography.hazmat.primitives.asymmetric import rsa
from tests.support.kafka import CLUSTER_ID, OURS, format_file, java
from tests.support.kafka_wire import Wire
from tests.support.key_stores import replaced
from tests.support.limits import TIMEOUT_S
from tests.support.processes import SMALL_JAVA, ServerProcess, free_ports, wait_until

HOST = "127.0.0.1"
PACKAGE = "org.apache.kafka.common.security.oauthbearer"


def publish_key(path: Path) -> rsa.RSAPrivateKey:
    """Replace a JWKS file with a new key whose ID is always ``k``, and return the key."""
    key = rsa.generate_private_key(65537, 2048)
    public = jwt.algorithms.RSAAlgorithm.to_jwk(key.public_key(), as_dict=True)
    replaced(path, json.dumps({"keys": [{**public, "kid": "k", "use": "sig", "alg": "RS256"}]}).encode())
    return key


class Issuer:
    """A token issuer that publishes its key as a JWKS over HTTP."""

    def __init__(self) -> None:
        self.key = rsa.generate_private_key(65537, 2048)
        published = jwt.algorithms.RSAAlgorithm.to_jwk(self.key.public_key(), as_dict=True)
        body = json.dumps({"keys": [{**published, "kid": "k", "use": "sig", "alg": "RS256"}]}).encode()

        class JwksHandler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self.send_response(200)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *_: object) -> None: ...

        self._server = ThreadingHTTPServer((HOST, 0), JwksHandler)
        self.url = f"http://{HOST}:{self._server.server_port}/keys"
        self._thread = threading.Thread(target=self._server.serve_forever)
        self._thread.start()

    def token(self, key: Any = None, **claims: object) -> str:
        now = int(time.time())
        payload = {"sub": "alice", "iss": "us", "aud": "kafka", "iat": now - 1, "exp": now + 3600, **claims}
        payload = {name: value for name, value in payload.items() if value is not None}
        return jwt.encode(payload, key or self.key, "RS256", {"kid": "k"})

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()
        self._thread.join()


class TokenNode:
    """A node with two OAUTHBEARER listeners.

    ``open`` is the address that accepts unsecured tokens with the scope ``write``. ``signed`` is the address that
    accepts tokens from ``issuer``.
    """

    def __init__(self, kind: str, folder: Path) -> None:
        ports = free_ports(4)
        self.issuer = Issuer()
        self.open, self.signed = (f"{HOST}:{port}" for port in ports[:2])
        self._internal_port = ports[2]
        names = ("OPEN", "SIGNED", "PLAINTEXT", "CONTROLLER")
        listeners = ",".join(f"{name}://{HOST}:{port}" for name, port in zip(names, ports, strict=True))
        file = folder / "server.properties"
        file.write_text(
            f"""
            process.roles=broker,controller
            node.id=1
            controller.quorum.voters=1@{HOST}:{ports[3]}
            listeners={listeners}
            controller.listener.names=CONTROLLER
            inter.broker.listener.name=PLAINTEXT
            listener.security.protocol.map=OPEN:SASL_PLAINTEXT,SIGNED:SASL_PLAINTEXT,PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT
            log.dirs={folder / "data"}
            offsets.topic.replication.factor=1
            sasl.enabled.mechanisms=OAUTHBEARER
            listener.name.open.oauthbearer.sasl.jaas.config={PACKAGE}.OAuthBearerLoginModule required \\
                unsecuredLoginStringClaim_sub="broker" unsecuredValidatorRequiredScope="write";
            listener.name.signed.oauthbearer.sasl.jaas.config={PACKAGE}.OAuthBearerLoginModule required;
            listener.name.signed.oauthbearer.sasl.server.callback.handler.class={PACKAGE}.OAuthBearerValidatorCallbackHandler
            listener.name.signed.oauthbearer.sasl.oauthbearer.jwks.endpoint.url={self.issuer.url}
            listener.name.signed.oauthbearer.sasl.oauthbearer.expected.audience=kafka
            listener.name.signed.oauthbearer.sasl.oauthbearer.expected.issuer=us
            listener.name.signed.oauthbearer.sasl.oauthbearer.clock.skew.seconds=1000
            """
        )
        if kind == OURS:
            format_file(file)
            command = [sys.executable, "-m", "quorate", "kafka", str(file)]
        else:
            allowed = f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={self.issuer.url}"
            command = java("Broker", str(file), CLUSTER_ID, options=(*SMALL_JAVA, allowed))
        self._process = ServerProcess(command, folder / "log")

    def __enter__(self) -> TokenNode:
        try:
            self._process.start()
            wait_until(self._serves, TIMEOUT_S, "the node serves")
        except BaseException:
            self.close()
            raise
        return self

    def _serves(self) -> bool:
        assert self._process.alive, self._process.output()[-3000:]
        try:
            with Wire(HOST, self._internal_port) as wire:
                return bool(wire.request("Metadata", 9, topics=[])["brokers"])
        except OSError:
            return False

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        self._process.kill()
        self.issuer.close()
