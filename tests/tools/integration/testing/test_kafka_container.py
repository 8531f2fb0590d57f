"""``KafkaContainer`` carries out each option of testcontainers' class, or gives a warning or an error."""

import os
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest
from confluent_kafka.admin import AdminClient, ConfigResource
from tests.support.limits import TIMEOUT_S
from tests.support.processes import free_ports

from quorate.errors import ConfigError, UsageError
from quorate.testing import KafkaContainer

pytestmark = pytest.mark.slow


def test_life_cycle_with_settings_and_a_fixed_port() -> None:
    (port,) = free_ports(1)
    unused = {
        "KAFKA_ADVERTISED_LISTENERS": "PLAINTEXT://kafka:9092",
        "KAFKA_ZOOKEEPER_CONNECT": "zookeeper:2181",
        "KAFKA_CONFLUENT_SUPPORT_METRICS_ENABLE": "false",
    }
    container = KafkaContainer(port=29092, listener_name="OUTSIDE", env=unused).with_kraft()
    container.with_envs(KAFKA_NUM_PARTITIONS=3, KAFKA_BROKER_ID=1, KAFKA_LISTENER_NAME_OUTSIDE_MAX_CONNECTIONS=500)
    container.with_bind_ports("29092/tcp", port)
    statuses = [container.status]
    try:
        with pytest.warns(UserWarning, match="has no effect") as caught:
            container.start(TIMEOUT_S)
        ours = [str(warning.message) for warning in caught if warning.category is UserWarning]
        assert sorted(message.split()[1].rstrip(":") for message in ours) == sorted(unused)
        statuses.append(container.status)
        address = f"{container.get_container_host_ip()}:{container.get_exposed_port(29092)}"
        assert container.get_bootstrap_server() == address == f"127.0.0.1:{port}"
        admin = AdminClient({"bootstrap.servers": address})
        (described,) = admin.describe_configs([ConfigResource("broker", "1")]).values()
        settings = described.result(TIMEOUT_S)
        assert (settings["num.partitions"].value, settings["offsets.topic.num.partitions"].value) == ("3", "1")
        assert b"INFO" in container.get_logs()[0]
        folder = container.cluster.data_dir
        assert "listener.name.outside.max.connections=500" in Path(folder, "kafka/@kafka/server.properties").read_text()
        with pytest.raises(UsageError, match="already running"):
            container.start()
    finally:
        container.stop()
    container.stop()
    assert [*statuses, container.status] == ["not_started", "running", "exited"]
    assert not os.path.exists(folder)


@pytest.mark.parametrize(
    ("call", "subject"),
    [
        (lambda: KafkaContainer("confluentinc/cp-kafka:7.6.0"), "the image confluentinc/cp-kafka:7.6.0"),
        (lambda: KafkaContainer(wait_strategy_check_string="started"), "wait_strategy_check_string"),
        (lambda: KafkaContainer(name="kafka", network=None), "name"),
        (lambda: KafkaContainer(ports=[9093, 2181]), "the port 2181"),
        (lambda: KafkaContainer().with_bind_ports(9092, 9092), "the port 9092"),
        (lambda: KafkaContainer().with_kwargs(mem_limit="1g"), "mem_limit"),
        (lambda: KafkaContainer().with_name("abc").with_kraft(), "with_name()"),
        (lambda: KafkaContainer().stop(delete_volume=False), "an argument of stop()"),
    ],
)
def test_an_option_without_effect_warns_at_the_callers_line(call: Callable[[], object], subject: str) -> None:
    with pytest.warns(UserWarning, match="has no effect") as caught:
        call()
    (warning,) = [warning for warning in caught if warning.category is UserWarning]
    assert str(warning.message).startswith(f"KafkaContainer: {subject} has no effect: ")
    assert warning.filename == __file__


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda: KafkaContainer(security_protocol="SASL_PLAINTEXT"), "for SASL or TLS, use Cluster"),
        (lambda: KafkaContainer(env={"KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": "A:SSL"}).start(), "for SASL or TLS"),
        (lambda: KafkaContainer(env={"KAFKA_NUM_PARTITIONS": "many"}).start(), "KAFKA_NUM_PARTITIONS: num.partitions"),
        (lambda: KafkaContainer(volumes=[("/a", "/b", "ro")]), "volumes is not supported"),
        (lambda: KafkaContainer().with_network_aliases("kafka"), "containers cannot reach it"),
        (lambda: KafkaContainer().exec("kafka-topics"), r"exec\(\) is not supported"),
        (lambda: KafkaContainer().with_bind_ports("9093/udp"), "the port '9093/udp' is invalid"),
        (lambda: KafkaContainer().get_exposed_port(2181), "the broker has only the port 9093"),
        (lambda: KafkaContainer().get_bootstrap_server(), "the broker is not running"),
    ],
)
def test_errors(call: Callable[[], object], message: str) -> None:
    with pytest.raises(UsageError, match=message):
        call()


def test_env_file(tmp_path: Path) -> None:
    path = tmp_path / ".env"
    path.write_text("# Kafka\n\nA=1 # one\nexport B = 'two # words'\nC=\n")
    assert KafkaContainer().with_env_file(path).env == {"A": "1", "B": "two # words", "C": ""}
    for line in ("A", "A=${B}", 'A="open'):
        path.write_text(f"\n{line}\n")
        with pytest.raises(ConfigError, match=r"\.env:2: expected NAME=VALUE"):
            KafkaContainer().with_env_file(path)
    path.write_text("\nA=北京\n", encoding="gbk")
    with pytest.raises(ConfigError, match=r"\.env:2: the text is not in UTF-8"):
        KafkaContainer().with_env_file(path)


def test_a_rule_that_never_fired_fails_the_block() -> None:
    container = KafkaContainer().start(TIMEOUT_S)
    with pytest.raises(AssertionError, match="never fired"), ExitStack() as block:  # noqa: PT012
        block.push(container)
        container.cluster.kafka.faults.drop_response("Produce")
    assert container.status == "exited"
