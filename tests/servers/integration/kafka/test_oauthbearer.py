"""OAUTHBEARER authentication with librdkafka, kafka-python, aiokafka and Kafka's Java client."""

import asyncio
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import aiokafka
import kafka
import pytest
from aiokafka.abc import AbstractTokenProvider as AioTokenProvider
from confluent_kafka import Producer
from kafka.net.sasl.oauth import AbstractTokenProvider
from tests.support.kafka import OURS, java, why_no_apache
from tests.support.kafka_tokens import PACKAGE, TokenNode
from tests.support.limits import TIMEOUT_S

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TokenNode]:
    with TokenNode(OURS, tmp_path_factory.mktemp("tokens")) as found:
        yield found


def write(settings: dict[str, Any]) -> None:
    errors: list[object] = []
    producer = Producer({"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "OAUTHBEARER", **settings})
    producer.produce("t", b"a", on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(TIMEOUT_S) == 0
    assert errors == [None]


def test_librdkafka(node: TokenNode) -> None:
    unsecured = {"enable.sasl.oauthbearer.unsecure.jwt": True, "sasl.oauthbearer.config": "principal=alice scope=write"}
    write({"bootstrap.servers": node.open, **unsecured})
    write({"bootstrap.servers": node.signed, "oauth_cb": lambda _: (node.issuer.token(), time.time() + 3600)})


def test_kafka_python(node: TokenNode) -> None:
    class Provider(AbstractTokenProvider):  # type: ignore[misc]
        def token(self) -> str:
            return node.issuer.token()

    producer = kafka.KafkaProducer(
        bootstrap_servers=node.signed,
        security_protocol="SASL_PLAINTEXT",
        sasl_mechanism="OAUTHBEARER",
        sasl_oauth_token_provider=Provider(),
    )
    try:
        assert producer.send("t", b"a").get(TIMEOUT_S).topic == "t"
    finally:
        producer.close()


def test_aiokafka(node: TokenNode) -> None:
    class Provider(AioTokenProvider):  # type: ignore[misc]
        async def token(self) -> str:
            return node.issuer.token()

    async def main() -> None:
        producer = aiokafka.AIOKafkaProducer(
            bootstrap_servers=node.signed,
            security_protocol="SASL_PLAINTEXT",
            sasl_mechanism="OAUTHBEARER",
            sasl_oauth_token_provider=Provider(),
        )
        await producer.start()
        try:
            assert (await producer.send_and_wait("t", b"a")).topic == "t"
        finally:
            await producer.stop()

    asyncio.run(asyncio.wait_for(main(), TIMEOUT_S))


@pytest.mark.compat
@pytest.mark.skipif(bool(why_no_apache()), reason=why_no_apache())
def test_java(node: TokenNode, tmp_path: Path) -> None:
    module = f'{PACKAGE}.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub="alice"'
    (tmp_path / "client").write_text(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\n"
        f'sasl.jaas.config={module} unsecuredLoginStringClaim_scope="write";\n'
    )
    words = ("--bootstrap-server", node.open, "--command-config", str(tmp_path / "client"), "--create", "--topic", "j")
    done = subprocess.run(java("org.apache.kafka.tools.TopicCommand", *words), capture_output=True, text=True)
    assert "Created topic j." in done.stdout, done.stderr
