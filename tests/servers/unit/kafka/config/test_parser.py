"""Tests for the ``server.properties`` parser: Kafka's own files, and errors that name the offending line."""

import pytest

from quorate.common.settings import IgnoredSettings, from_properties
from quorate.errors import ConfigError
from quorate.servers.kafka.config.parser import build, parse
from quorate.servers.kafka.config.server import ServerConfig

pytestmark = pytest.mark.slow

SMALL = """\
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@a:9093,2@b:9093
controller.listener.names=CONTROLLER
listeners=PLAINTEXT://:9092,CONTROLLER://:9093
"""


def read(text: str) -> ServerConfig:
    return parse(text, "server.properties", "here")


def error_message(text: str) -> str:
    with pytest.raises(ConfigError) as caught:
        read(text)
    return str(caught.value)


@pytest.mark.parametrize(
    ("settings", "voters"),
    [
        ("controller.quorum.bootstrap.servers=here:9093", {-1: ("here", 9093)}),
        ("controller.quorum.bootstrap.servers=there:9093,here:9093", {-1: ("there", 9093), -2: ("here", 9093)}),
    ],
)
def test_auto_join_takes_voters_from_bootstrap_servers(settings: str, voters: dict[int, tuple[str, int]]) -> None:
    text = SMALL.replace("controller.quorum.voters=1@a:9093,2@b:9093", "controller.quorum.auto.join.enable=true")
    assert read(f"{text}\n{settings}").voters == voters


@pytest.mark.parametrize(
    ("text", "address"),
    [("here:9404", ("here", 9404)), (":9404", ("", 9404)), ("[::1]:9404", ("::1", 9404)), ("", None)],
)
def test_metrics_address_is_parsed(text: str, address: tuple[str, int] | None) -> None:
    config = read(f"{SMALL}quorate.metrics.address={text}\n")
    assert (config.metrics, config.warnings) == (address, [])


def test_kafka_default_file_is_accepted() -> None:
    """The input has the settings of ``config/server.properties`` in Kafka 4."""
    config = read(
        """
        process.roles=broker,controller
        node.id=1
        controller.quorum.bootstrap.servers=localhost:9093
        listeners=PLAINTEXT://:9092,CONTROLLER://:9093
        inter.broker.listener.name=PLAINTEXT
        advertised.listeners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093
        controller.listener.names=CONTROLLER
        listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL
        num.network.threads=3
        num.io.threads=8
        socket.send.buffer.bytes=102400
        socket.receive.buffer.bytes=102400
        socket.request.max.bytes=104857600
        log.dirs=/tmp/kraft-combined-logs
        num.partitions=1
        num.recovery.threads.per.data.dir=1
        offsets.topic.replication.factor=1
        transaction.state.log.replication.factor=1
        transaction.state.log.min.isr=1
        log.retention.hours=168
        log.segment.bytes=1073741824
        log.retention.check.interval.ms=300000
        """
    )
    assert (config.node_id, config.broker, config.controller) == (1, True, True)
    assert config.voters == {-1: ("localhost", 9093)}
    assert [(each.name, each.host, each.port, each.advertised) for each in config.listeners] == [
        ("PLAINTEXT", "", 9092, ("localhost", 9092))
    ]
    assert config.log_dirs == [config.metadata_dir] == ["/tmp/kraft-combined-logs"]
    assert config.get("offsets.topic.replication.factor") == 1
    assert config.get("num.partitions") == 1


def test_omitted_addresses_get_defaults() -> None:
    config = read(SMALL)
    assert config.listeners[0].advertised == ("here", 9092)
    assert config.controller_listeners[0].advertised == ("here", 9093)
    assert config.inter_broker_listener == "PLAINTEXT"
    assert config.log_dirs == ["/tmp/kafka-logs"]


def test_broker_and_controller_roles_can_be_separate() -> None:
    broker = read(
        "process.roles=broker\nnode.id=7\ncontroller.quorum.voters=1@a:9093\ncontroller.listener.names=CONTROLLER\n"
    )
    assert (broker.broker, broker.controller, broker.voters) == (True, False, {1: ("a", 9093)})
    controller = read(
        "process.roles=controller\nnode.id=1\ncontroller.quorum.voters=1@a:9093\n"
        "controller.listener.names=CONTROLLER\nlisteners=CONTROLLER://a:9093\n"
    )
    assert (controller.broker, controller.controller) == (False, True)


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("controller.quorum.voters=", "server.properties:6: controller.quorum.voters: is missing, expected a list"),
        (
            "num.partitions=many",
            "server.properties:6: num.partitions: Invalid value many for configuration num.partitions: ",
        ),
        ("node.id=70000", "server.properties:6: node.id: invalid value '70000', expected a number from 0 to 65534"),
        ("node.id=3", "server.properties:3: controller.quorum.voters: node.id 3 is not listed (1, 2)"),
        ("process.roles=brokr", "server.properties:6: process.roles: "),
        (
            "listeners=PLAINTEXT//a",
            "server.properties:6: listeners: invalid listener 'PLAINTEXT//a', expected NAME://HOST:PORT",
        ),
        (
            "listeners=INSIDE://:1,CONTROLLER://:2",
            "server.properties:6: listeners: INSIDE is not listed in listener.security.protocol.map",
        ),
        (
            "listeners=PLAINTEXT://0.0.0.0:1,CONTROLLER://:2",
            "clients cannot connect to 0.0.0.0: set advertised.listeners",
        ),
        (
            "controller.quorum.voters=a:1",
            "server.properties:6: controller.quorum.voters: invalid voter 'a:1', expected ID@HOST:PORT",
        ),
        (
            "authorizer.class.name=x.StandardAuthorizer",
            "server.properties:6: authorizer.class.name: 'x.StandardAuthorizer' is not supported",
        ),
        (
            "quorate.metrics.address=9404",
            "server.properties:6: quorate.metrics.address: invalid address '9404', expected HOST:PORT, or :PORT for "
            "all",
        ),
        (
            "quorate.produce.validation=off",
            "server.properties:6: quorate.produce.validation: invalid value 'off', expected records or headers",
        ),
        ("listener.security.protocol.map=PLAINTEXT:SASL_SSL,CONTROLLER:PLAINTEXT", "GSSAPI is not supported"),
    ],
)
def test_invalid_setting_is_reported(line: str, text: str) -> None:
    assert text in error_message(SMALL + line)


def test_ignored_settings_cause_a_warning_unless_default() -> None:
    config = read(SMALL + "num.io.threads=8\nbackground.threads=3\nssl.keymanager.algorithm=PKIX\n")
    assert config.warnings == [
        "server.properties:7: background.threads: this Kafka setting has no effect here: "
        "a node runs one event loop, without thread pools or queues between them",
        "server.properties:8: ssl.keymanager.algorithm: this Kafka setting has no effect here: "
        "TLS uses OpenSSL, not Java's providers and checks",
    ]


@pytest.mark.parametrize(
    ("lines", "warning"),
    [
        ("num.partitons=3", "6: num.partitons: unknown setting, which has no effect; did you mean num.partitions?"),
        ("quorate.metrics.port=9404", "did you mean quorate.metrics.address?"),
        ("retention.ms=1", "6: retention.ms: this is a topic setting, which has no effect here; did you mean log.re"),
        ("zookeeper.connect=a:2181", "6: zookeeper.connect: unknown setting"),
        ("security.protocol=SSL", "6: security.protocol: unknown setting"),
        ("logs.dir=/logs\nlog.dir=/data", "6: logs.dir: unknown setting"),
        ("min.insync.replica=1", "6: min.insync.replica: unknown setting"),
        ("listener.name.other.ssl.client.auth=required", "there is no such listener, expected one of plaintext, contr"),
        ("client.quota.callback.class=a.B", "6: client.quota.callback.class: this Kafka setting has no effect"),
    ],
)
def test_harmless_setting_is_a_warning_or_with_strict_config_an_error(lines: str, warning: str) -> None:
    [found] = read(SMALL + lines).warnings
    assert warning in found
    with pytest.raises(ConfigError, match=r"server\.properties:6: .*--strict-config"):
        build(from_properties(SMALL + lines, "server.properties"), "", "here", {}, IgnoredSettings(strict=True))


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("min.insync.replica=2", "unsafe; did you mean min.insync.replicas?"),
        ("min.in.sync.replicas=2", "unsafe; did you mean min.insync.replicas?"),
        ("log.retention.hour=-1", "unsafe; did you mean log.retention.hours?"),
        ("log_dirs=/data", "unsafe; did you mean log.dirs?"),
        ("authorizer.class=a.B", "unsafe; did you mean authorizer.class.name?"),
        ("SSL.Client.Auth=required", "unsafe; did you mean ssl.client.auth?"),
        ("listener.name.controller.ssl.client.auht=required", "did you mean listener.name.controller.ssl.client.auth?"),
        ("listener.name.controler.ssl.client.auth=required", "did you mean listener.name.controller.ssl.client.auth?"),
        ("create.topic.policy.class.name=a.B", "cannot load the Java class 'a.B'"),
        ("listener.name.controller.principal.builder.class=a.B", "cannot load the Java class 'a.B'"),
        ("ssl.engine.factory.class=a.B", "cannot load the Java class 'a.B'"),
        ("remote.log.storage.system.enable=true", "tiered storage is not supported"),
        ("listeners=PLAINTEXT://:1,SASL_SSL://:2,CONTROLLER://:3", "CONTROLLER is not listed in listener.security"),
    ],
)
def test_setting_that_is_unsafe_to_ignore_is_refused(line: str, text: str) -> None:
    message = error_message(SMALL + line)
    assert message.startswith(f"server.properties:6: {line.partition('=')[0]}: ")
    assert text in message


def test_kafkas_own_ssl_engine_factory_is_accepted() -> None:
    read(SMALL + "ssl.engine.factory.class=org.apache.kafka.common.security.ssl.DefaultSslEngineFactory")


@pytest.mark.parametrize(
    ("lines", "text"),
    [
        ("num.partitions=${e:SECRET}", "8: num.partitions: invalid value (from ${e:SECRET}): Not a number of type INT"),
        ("listeners=${e:SECRET}", "8: listeners: invalid listener (from ${e:SECRET})"),
        ("authorizer.class.name=${e:SECRET}", "8: authorizer.class.name: (from ${e:SECRET}) is not supported"),
        ("ssl.principal.mapping.rules=${e:SECRET}", "8: ssl.principal.mapping.rules: "),
        ("ssl.key.password=${e:OTHER}", "8: ssl.key.password: ${e:OTHER}: the variable is not set"),
        ("config.providers.e.class=a.B\nbroker.rack=${e:SECRET}", "9: broker.rack: ${e:SECRET}: a.B is not supported"),
    ],
)
def test_error_shows_the_reference_to_a_provider_and_not_its_value(lines: str, text: str) -> None:
    provider = (
        "config.providers=e\nconfig.providers.e.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider"
    )
    with pytest.raises(ConfigError) as caught:
        build(from_properties(f"{SMALL}{provider}\n{lines}", "f"), "f", "here", {"SECRET": "hidden"}, IgnoredSettings())
    assert text in str(caught.value)
    assert "hidden" not in str(caught.value)


def test_invalid_topic_default_is_rejected() -> None:
    assert "server.properties:6: log.roll.ms: Invalid value 0" in error_message(f"{SMALL}log.roll.ms=0")
