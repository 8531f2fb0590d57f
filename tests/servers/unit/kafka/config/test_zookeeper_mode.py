"""The KRaft configuration that results from ZooKeeper-mode settings, and from the variables of the older images."""

from pathlib import Path

import pytest

from quorate.common import mounts
from quorate.common.settings import IgnoredSettings
from quorate.errors import ConfigError
from quorate.servers.kafka.config import bitnami, parser, script_variables, variables, zookeeper_mode
from quorate.servers.kafka.config.server import ServerConfig
from quorate.servers.kafka.config.zookeeper_mode import ZooKeeperSettings

pytestmark = pytest.mark.slow

CONNECT = {"KAFKA_ZOOKEEPER_CONNECT": "zk:2181"}
LOGIN = 'org.apache.kafka.common.security.plain.PlainLoginModule required username="a" password="b" user_a="b";'


@pytest.fixture(autouse=True)
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Move the images' fixed paths into a temporary directory."""
    monkeypatch.setattr(variables, "MOUNTED_FILE", f"{tmp_path}/server.properties")
    monkeypatch.setattr(variables, "UNREAD_FILES", ())
    monkeypatch.setattr(bitnami, "VOLUME_DIR", f"{tmp_path}/bitnami")
    monkeypatch.setattr(bitnami, "CONFIG_DIR", f"{tmp_path}/opt")
    monkeypatch.setattr(script_variables, "DOCKER_SOCKET", f"{tmp_path}/docker.sock")
    monkeypatch.setattr(mounts, "TABLE", f"{tmp_path}/mountinfo")
    return tmp_path


def read(environ: dict[str, str]) -> tuple[ZooKeeperSettings, ServerConfig]:
    ignored = IgnoredSettings()
    image = variables.read(environ, [], ignored)
    found = {setting.key: setting for setting in image.settings}
    assert zookeeper_mode.is_used(found)
    settings = ZooKeeperSettings(found, ignored)
    return settings, parser.build(settings.kraft_settings(5), image.file, "here", image.environ, ignored)


def test_broker_is_the_only_voter_and_its_internal_topics_have_one_replica() -> None:
    settings, first = read({"KAFKA_ZOOKEEPER_CONNECT": "a, [::1]:2182,b:2183/kafka/one", "KAFKA_BROKER_ID": "-1"})
    assert (settings.servers, settings.chroot) == ([("a", 2181), ("::1", 2182), ("b", 2183)], "/kafka/one")
    assert (settings.broker_id, settings.generated_id) == (None, 1001)
    assert (list(first.voters), first.get("offsets.topic.replication.factor"), first.warnings) == ([5], 1, [])


@pytest.mark.parametrize(
    ("environ", "bound", "advertised"),
    [
        (CONNECT, ("", 9092), ("here", 9092)),
        ({**CONNECT, "KAFKA_ADVERTISED_HOST_NAME": "a", "KAFKA_PORT": "1"}, ("", 1), ("a", 1)),
        ({**CONNECT, "KAFKA_HOST_NAME": "b", "KAFKA_ADVERTISED_PORT": "2"}, ("b", 9092), ("b", 2)),
        ({**CONNECT, "KAFKA_LISTENERS": "PLAINTEXT://:3", "KAFKA_ADVERTISED_HOST_NAME": "a"}, ("", 3), ("a", 9092)),
        ({**CONNECT, "KAFKA_PORT": "tcp://10.0.0.1:1"}, ("", 9092), ("here", 9092)),
        ({"ZOOKEEPER_CONNECT": "zk", "ADVERTISED_HOST_NAME": "a", "ADVERTISED_PORT": "2"}, ("", 9092), ("a", 2)),
    ],
)
def test_old_hosts_and_ports_become_listeners(
    environ: dict[str, str], bound: tuple[str, int], advertised: tuple[str, int]
) -> None:
    _, config = read(environ)
    assert [((each.host, each.port), each.advertised) for each in config.listeners] == [(bound, advertised)]
    assert config.warnings == []


def test_suggested_controller_listener_has_the_security_of_the_inter_broker_listener() -> None:
    environ = {
        **CONNECT,
        "KAFKA_LISTENERS": "OUT://:1,IN://10.0.0.1:2",
        "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": "OUT:PLAINTEXT,IN:SASL_PLAINTEXT",
        "KAFKA_INTER_BROKER_LISTENER_NAME": "IN",
        "KAFKA_SASL_MECHANISM_INTER_BROKER_PROTOCOL": "PLAIN",
        "KAFKA_LISTENER_NAME_IN_SASL_ENABLED_MECHANISMS": "PLAIN",
        "KAFKA_LISTENER_NAME_IN_PLAIN_SASL_JAAS_CONFIG": LOGIN,
    }
    suggested = zookeeper_mode.kraft_variables(read(environ)[1], 5, "other")
    assert suggested["KAFKA_LISTENER_SECURITY_PROTOCOL_MAP"] == "OUT:PLAINTEXT,IN:SASL_PLAINTEXT,QUORUM:SASL_PLAINTEXT"
    assert suggested["KAFKA_CONTROLLER_QUORUM_VOTERS"] == "5@other:9593,6@10.0.0.1:9593"
    # The error tells the user to repeat the listener's own settings, which may be secret.
    repeated = {name.replace("_NAME_IN_", "_NAME_QUORUM_"): value for name, value in environ.items()}
    followed = {name: value for name, value in (environ | repeated | suggested).items() if name not in CONNECT}
    image = variables.read(followed, [], IgnoredSettings())
    config = parser.build(image.settings, image.file, "here", image.environ, IgnoredSettings())
    assert config.logins()[1] == config.logins()[0]


@pytest.mark.parametrize(
    ("environ", "folder"),
    [
        ({**CONNECT, "HOSTNAME": "a"}, "/kafka/kafka-logs-a"),
        ({"ZOOKEEPER_CONNECT": "zk", "NODE_ID": "7"}, "/kafka/data/7"),
    ],
)
def test_log_directory_is_on_the_volume_of_the_image(root: Path, environ: dict[str, str], folder: str) -> None:
    assert read(environ)[1].log_dirs != [folder]
    (root / "mountinfo").write_text("1 0 8:1 /a /kafka rw\n")
    assert read(environ)[1].log_dirs == [folder]


@pytest.mark.parametrize(
    "environ",
    [
        {"KAFKA_CREATE_TOPICS": "a:3:1, b.c:1:2:compact,"},
        {"CREATE_TOPICS": "a:3:1,b.c:1:2:compact"},
        {"KAFKA_CREATE_TOPICS": "a:3:1;b.c:1:2:compact", "KAFKA_CREATE_TOPICS_SEPARATOR": ";"},
        {"KAFKA_CREATE_TOPICS": "a:3:1\nb.c:1:2:compact\n", "KAFKA_CREATE_TOPICS_SEPARATOR": r"$'\n'"},
    ],
)
def test_topics_to_create(environ: dict[str, str]) -> None:
    assert script_variables.initial_topics(environ, IgnoredSettings()) == [("a", 3, 1, ""), ("b.c", 1, 2, "compact")]
    assert read({**CONNECT, **environ})[1].warnings == []


@pytest.mark.parametrize("variable", ["KAFKA_CREATE_TOPICS", "CREATE_TOPICS"])
@pytest.mark.parametrize("entry", ["a", "a:1", "a:2:0", "a:0:1", "a:1:1:shrink", "a b:1:1"])
def test_an_invalid_topic_is_reported_and_the_others_are_created(variable: str, entry: str) -> None:
    environ = {**CONNECT, variable: f"{entry},b:1:1"}
    (warning,) = read(environ)[1].warnings
    assert f"{variable}: {entry!r} creates no topic, expected NAME:PARTITIONS:REPLICAS" in warning
    assert script_variables.initial_topics(environ, IgnoredSettings()) == [("b", 1, 1, "")]


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("KAFKA_ADVERTISED_HOST_NAME", "a"),
        ("KAFKA_PORT", "1"),
        ("HOSTNAME_COMMAND", "hostname"),
        ("JMX_PORT", "1"),
        ("KAFKA_JMX_PORT", "1"),
        ("CONFLUENT_METRICS_ENABLE", "true"),
        ("KAFKA_CONFLUENT_LICENSE", "a"),
        ("KAFKA_METRIC_REPORTERS", "a.B"),
        ("KAFKA_ZOOKEEPER_SYNC_TIME_MS", "1"),
    ],
)
def test_variable_without_effect_gets_a_warning(name: str, value: str) -> None:
    (warning,) = read(
        {**CONNECT, "KAFKA_ADVERTISED_LISTENERS": "PLAINTEXT://b:2", "KAFKA_LISTENERS": "PLAINTEXT://:2", name: value}
    )[1].warnings
    assert f"{name}: " in warning


@pytest.mark.parametrize(
    ("name", "value", "text"),
    [
        ("KAFKA_ZOOKEEPER_CONNECT", "a:b", "expected HOST:PORT"),
        ("KAFKA_ZOOKEEPER_CONNECT", "a/b/", "invalid path"),
        ("KAFKA_ZOOKEEPER_SET_ACL", "true", "would be unsafe"),
        ("KAFKA_ZOOKEEPER_SSL_CLIENT_ENABLE", "true", "would be unsafe"),
        ("KAFKA_ZOOKEEPER_METADATA_MIGRATION_ENABLE", "true", "finish the migration"),
        ("KAFKA_BROKER_ID", "70000", "from -1 to 65534"),
        ("KAFKA_BROKER_ID_GENERATION_ENABLE", "false", "broker.id must be set"),
        ("KAFKA_PORT", "nine", "invalid listener"),
        ("KAFKA_AUTHORIZER_CLASS_NAME", "kafka.security.authorizer.AclAuthorizer", "StandardAuthorizer"),
        ("HOSTNAME_COMMAND", "hostname", "commands are not run"),
        ("BROKER_ID_COMMAND", "echo 1", "commands are not run"),
        ("RACK_COMMAND", "echo a", "commands are not run"),
        ("CUSTOM_INIT_SCRIPT", "true", "commands are not run"),
    ],
)
def test_error_names_the_variable(name: str, value: str, text: str) -> None:
    with pytest.raises(ConfigError, match=f"^{name}: .*{text}"):
        read({**CONNECT, name: value})
