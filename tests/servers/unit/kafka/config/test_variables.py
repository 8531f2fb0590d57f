"""The configuration that ``quorate kafka`` builds from the variables of the common container images."""

from pathlib import Path

import pytest

from quorate.common import mounts
from quorate.common.settings import IgnoredSettings
from quorate.errors import ConfigError
from quorate.servers.kafka.config import bitnami, parser, variables
from quorate.servers.kafka.config.server import ServerConfig

pytestmark = pytest.mark.slow

NODE = {
    "PROCESS_ROLES": "broker,controller",
    "NODE_ID": "1",
    "CONTROLLER_QUORUM_VOTERS": "1@a:9093",
    "CONTROLLER_LISTENER_NAMES": "CONTROLLER",
    "LISTENERS": "PLAINTEXT://:9092,CONTROLLER://:9093",
}
APACHE = {f"KAFKA_{name}": value for name, value in NODE.items()}
BITNAMI = {f"KAFKA_CFG_{name}": value for name, value in NODE.items()}
SASL = {
    **BITNAMI,
    "KAFKA_CFG_LISTENERS": "PLAINTEXT://:9092,SASL_PLAINTEXT://:9094,CONTROLLER://:9093",
    "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": "PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
}
TLS = {**BITNAMI, "KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP": "PLAINTEXT:SSL,CONTROLLER:PLAINTEXT"}
LOGIN = 'org.apache.kafka.common.security.plain.PlainLoginModule required user_ann="a";'


@pytest.fixture(autouse=True)
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Move the images' fixed paths into a temporary directory."""
    monkeypatch.setattr(variables, "MOUNTED_FILE", f"{tmp_path}/server.properties")
    monkeypatch.setattr(variables, "UNREAD_FILES", (f"{tmp_path}/other.properties",))
    monkeypatch.setattr(variables, "SECRETS_DIR", str(tmp_path))
    monkeypatch.setattr(variables, "LOG_DIRS", (f"{tmp_path}/volume", f"{tmp_path}/temporary"))
    monkeypatch.setattr(bitnami, "VOLUME_DIR", f"{tmp_path}/bitnami")
    monkeypatch.setattr(bitnami, "DATA_DIR", f"{tmp_path}/bitnami/kafka/data")
    monkeypatch.setattr(bitnami, "CONFIG_DIR", f"{tmp_path}/opt")
    monkeypatch.setattr(mounts, "TABLE", f"{tmp_path}/mountinfo")
    return tmp_path


def read(environ: dict[str, str], *overrides: str) -> ServerConfig:
    ignored = IgnoredSettings()
    image = variables.read(environ, parser.overrides(overrides), ignored)
    return parser.build(image.settings, image.file, "here", image.environ, ignored)


def values(environ: dict[str, str]) -> dict[str, str]:
    return {setting.key: setting.value for setting in variables.read(environ, [], IgnoredSettings()).settings}


def test_no_variables_give_one_node_on_port_9092() -> None:
    config = read({})
    assert [(each.host, each.port, each.advertised) for each in config.listeners] == [("", 9092, ("localhost", 9092))]
    assert [(each.host, each.port) for each in config.controller_listeners] == [("127.0.0.1", 9093)]
    assert config.voters == {-1: ("127.0.0.1", 9093)}
    assert config.warnings == []


def test_variables_of_kubernetes_and_of_the_jvm_are_not_settings() -> None:
    environ = {
        "KAFKA_PORT": "tcp://10.0.0.1:9092",
        "KAFKA_PORT_9092_TCP_ADDR": "10.0.0.1",
        "KAFKA_SERVICE_HOST": "10.0.0.1",
        "KAFKA_HEADLESS_SERVICE_PORT_TCP_CLIENT": "9092",
        "KAFKA_HEAP_OPTS": "-Xmx1g",
        "KAFKA_LOG4J_ROOT_LOGLEVEL": "WARN",
    }
    assert values(environ) == values({})


def test_names_and_escapes_are_translated_as_in_the_images() -> None:
    found = values({**APACHE, "KAFKA_A_B__C___D": "one \\\n   two\\n\\\\1 \n", "KAFKA_BROKER_RACK": ""})
    assert (found["a.b_c-d"], found["broker.rack"]) == ("one two\n\\1", "")
    assert "offsets.topic.replication.factor" not in found


def test_listeners_default_to_the_advertised_ones() -> None:
    config = read({"KAFKA_ADVERTISED_LISTENERS": "PLAINTEXT://kafka:19092", "KAFKA_LISTENERS": ""})
    assert [(each.host, each.port, each.advertised) for each in config.listeners] == [
        ("0.0.0.0", 19092, ("kafka", 19092))
    ]


def test_overrides_replace_variables_which_replace_the_mounted_file(root: Path) -> None:
    (root / "server.properties").write_text("num.partitions=2\nbroker.rack=a\nlog.dir=/a\n")
    config = read({**APACHE, "KAFKA_NUM_PARTITIONS": "3", "KAFKA_BROKER_RACK": "b"}, "broker.rack=c=d")
    assert (config.log_dirs, config.get("num.partitions"), config.rack) == (["/a"], 3, "c=d")


def test_secret_files_become_settings(root: Path) -> None:
    (root / "keys.jks").touch()
    (root / "password").write_text("hidden\n")
    found = values({"KAFKA_SSL_KEYSTORE_FILENAME": "keys.jks", "KAFKA_SSL_KEYSTORE_CREDENTIALS": "password"})
    assert (found["ssl.keystore.location"], found["ssl.keystore.password"]) == (f"{root}/keys.jks", "hidden")


def test_default_log_directory_is_the_formatted_one_or_else_one_on_a_volume(root: Path) -> None:
    assert read(APACHE).log_dirs == [f"{root}/temporary"]
    for name in ("temporary", "volume", "bitnami"):
        (root / name).mkdir()
    assert read(APACHE).log_dirs == read(BITNAMI).log_dirs == [f"{root}/volume"]
    (root / "mountinfo").write_text(f"1 0 8:1 /a {root}/volume rw\n2 0 8:1 /b {root}/bitnami rw\n")
    assert read(APACHE).log_dirs == read(BITNAMI).log_dirs == [bitnami.DATA_DIR]
    (root / "temporary" / "meta.properties").touch()
    assert read(APACHE).log_dirs == read(BITNAMI).log_dirs == [f"{root}/temporary"]


def test_a_stray_bitnami_variable_does_not_reduce_a_clusters_replicas() -> None:
    key, single = "offsets.topic.replication.factor", {**APACHE, "KAFKA_ENABLE_KRAFT": "yes"}
    assert read(single).get(key) == 1
    assert read({**single, "KAFKA_CONTROLLER_QUORUM_VOTERS": "1@a:9093,2@b:9093,3@c:9093"}).get(key) == 3


def test_bitnami_initial_controllers_are_the_voters() -> None:
    environ = {**BITNAMI, "KAFKA_INITIAL_CONTROLLERS": "1@a:9093:first,2@b:9093:second"}
    del environ["KAFKA_CFG_CONTROLLER_QUORUM_VOTERS"]
    assert read(environ).voters == {1: ("a", 9093), 2: ("b", 9093)}


def test_bitnami_certificates_are_found_and_clients_need_one(root: Path) -> None:
    folder = root / "bitnami/kafka/config/certs"
    folder.mkdir(parents=True)
    for name in ("keystore.jks", "truststore.jks", "keystore.key", "keystore.pem", "truststore.pem"):
        (folder / f"kafka.{name}").write_text(name)
    found = values({**TLS, "KAFKA_CERTIFICATE_PASSWORD": "hidden"})
    assert (found["ssl.client.auth"], found["ssl.truststore.password"]) == ("required", "hidden")
    assert found["ssl.keystore.location"] == f"{folder}/kafka.keystore.jks"
    found = values({**TLS, "KAFKA_TLS_TYPE": "PEM", "KAFKA_TLS_PLAINTEXT_CLIENT_AUTH": "none"})
    assert (found["ssl.keystore.key"], found["ssl.keystore.certificate.chain"]) == ("keystore.key", "keystore.pem")
    assert found["listener.name.plaintext.ssl.client.auth"] == "none"


def test_bitnami_takes_users_from_a_setting_or_a_mounted_jaas_file(root: Path) -> None:
    plain = {**SASL, "KAFKA_CFG_SASL_ENABLED_MECHANISMS": "PLAIN"}
    config = read({**plain, "KAFKA_CFG_LISTENER_NAME_SASL_PLAINTEXT_PLAIN_SASL_JAAS_CONFIG": LOGIN})
    assert config.security.users("SASL_PLAINTEXT") == {"ann": "a"}
    (root / "kafka_jaas.conf").write_text(f"KafkaServer {{ {LOGIN} }};")
    assert read({**plain, "KAFKA_MOUNTED_CONF_DIR": str(root)}).security.users("SASL_PLAINTEXT") == {"ann": "a"}


def test_bitnami_warns_of_client_authentication_that_is_not_applied(root: Path) -> None:
    [warning] = read({**BITNAMI, "KAFKA_TLS_EXTRENAL_CLIENT_AUTH": "required"}).warnings
    assert warning.endswith("there is no listener EXTRENAL that uses TLS")
    (root / "server.properties").write_text("\n".join(f"{key}={value}" for key, value in values(APACHE).items()))
    [warning] = read({"KAFKA_MOUNTED_CONF_DIR": str(root), "KAFKA_TLS_CLIENT_AUTH": "required"}).warnings
    assert warning.startswith("the environment: KAFKA_TLS_CLIENT_AUTH: has no effect")


@pytest.mark.parametrize("folder", ["opt", "bitnami/kafka/config"])
def test_bitnamis_mounted_file_applies_with_the_helm_charts_variables_or_with_none(root: Path, folder: str) -> None:
    users = {"KAFKA_CLIENT_USERS": "ann", "KAFKA_CLIENT_PASSWORDS": "a"}
    text = "\n".join(f"{key}={value}" for key, value in values({**SASL, **users}).items())
    (root / folder).mkdir(parents=True)
    (root / folder / "server.properties").write_text(text)
    chart = {**users, "KAFKA_KRAFT_CLUSTER_ID": "id", "KAFKA_KRAFT_BOOTSTRAP_SCRAM_USERS": "true"}
    for environ in ({}, chart):
        config = read(environ)
        assert ([each.protocol for each in config.listeners], config.warnings) == (["PLAINTEXT", "SASL_PLAINTEXT"], [])
    created = variables.read(chart, [], IgnoredSettings()).scram_users
    assert created == [("SCRAM-SHA-256", "ann", "a"), ("SCRAM-SHA-512", "ann", "a")]


def test_bitnami_warns_of_variables_without_effect(root: Path) -> None:
    [warning] = read({**BITNAMI, "KAFKA_CLIENT_USERS": "ann", "KAFKA_CLIENT_PASSWORDS": "a"}).warnings
    assert warning.startswith("KAFKA_CLIENT_USERS: listener.security.protocol.map: no listener uses SASL")
    (root / "server.properties").write_text("\n".join(f"{key}={value}" for key, value in values(APACHE).items()))
    config = read({"KAFKA_MOUNTED_CONF_DIR": str(root), "KAFKA_CFG_NUM_PARTITIONS": "3"})
    assert config.get("num.partitions") == 1
    assert config.warnings[0].startswith("KAFKA_CFG_NUM_PARTITIONS: num.partitions: has no effect")


@pytest.mark.parametrize(
    ("environ", "text"),
    [
        ({"KAFKA_ZOOKEEPER_CONNECT": "a:2181"}, "KAFKA_ZOOKEEPER_CONNECT: zookeeper.connect: this command needs"),
        ({"KAFKA_CONTROLLER_QUORUM_VOTERS": "1@a:1"}, "the environment: process.roles: is missing"),
        ({"KAFKA_LISTENERS": "SASL_SSL://:1"}, "KAFKA_LISTENERS: listeners: CONTROLLER is not listed"),
        ({"KAFKA_SSL_KEY_CREDENTIALS": "missing"}, "KAFKA_SSL_KEY_CREDENTIALS: there is no such file"),
        ({**BITNAMI, "KAFKA_NODE_ID": "2"}, "KAFKA_NODE_ID: node.id: KAFKA_CFG_NODE_ID sets another value"),
        ({**BITNAMI, "KAFKA_NODE_ID_COMMAND": "echo 1"}, "KAFKA_NODE_ID_COMMAND: commands are not run"),
        (SASL, "KAFKA_CLIENT_USERS: is missing, and the listener SASL_PLAINTEXT uses SASL"),
        ({**SASL, "KAFKA_CLIENT_USERS": "a,b"}, "KAFKA_CLIENT_PASSWORDS: has 0 passwords, expected 2"),
        (
            {**SASL, "KAFKA_CLIENT_USERS_FILE": "/missing"},
            "KAFKA_CLIENT_USERS_FILE: /missing: cannot be read: no such file",
        ),
        (TLS, "KAFKA_TLS_TYPE: a listener uses TLS, but"),
    ],
)
def test_error_names_the_variable(environ: dict[str, str], text: str) -> None:
    with pytest.raises(ConfigError) as caught:
        read(environ)
    assert str(caught.value).startswith(text)


@pytest.mark.parametrize("name", ["EXTRA_ARGS", "KAFKA_JVM_PERFORMANCE_OPTS", "JAVA_TOOL_OPTIONS"])
def test_every_variable_that_reaches_the_jvm_applies(name: str) -> None:
    config = read({**APACHE, name: "-Djavax.net.ssl.trustStore=/ours.jks"})
    assert config.security.system_properties == {"javax.net.ssl.trustStore": "/ours.jks"}


def test_a_mounted_file_that_is_not_read_never_leaves_a_single_open_node(root: Path) -> None:
    (root / "other.properties").write_text("listeners=SSL://:9093")
    (warning,) = read({}).warnings
    assert warning.startswith(f"{root}/other.properties is not read")
    (root / "mountinfo").write_text(f"2 1 8:1 /file {root}/other.properties rw\n")
    assert read(APACHE).warnings == [warning]
    with pytest.raises(ConfigError, match=r"other\.properties: is not read"):
        read({})


def test_a_log_directory_that_misses_the_users_volume_is_reported(root: Path) -> None:
    (root / "mountinfo").write_text(f"1 0 0:1 / / rw - overlay overlay rw\n2 1 8:1 /mine {root}/volume rw\n")
    assert read({"KAFKA_LOG_DIRS": f"{root}/volume/logs"}).warnings == []
    (warning,) = read({"KAFKA_LOG_DIRS": "/elsewhere"}).warnings
    assert warning.startswith(f"/elsewhere is not on the volume at {root}/volume")


def test_an_installation_on_a_partition_of_its_own_is_not_a_mounted_file(root: Path) -> None:
    (root / "other.properties").touch()
    (root / "mountinfo").write_text(f"2 1 8:2 / /{root.parts[1]} rw\n")
    (warning,) = read({}).warnings
    assert warning.startswith(f"{root}/other.properties is not read")


def test_bitnamis_initial_controllers_apply_next_to_a_mounted_file(root: Path) -> None:
    found = {**values(APACHE), "controller.quorum.bootstrap.servers": "a:9093"}
    del found["controller.quorum.voters"]
    (root / "server.properties").write_text("\n".join(f"{key}={value}" for key, value in found.items()))
    environ = {
        "KAFKA_MOUNTED_CONF_DIR": str(root),
        "KAFKA_CFG_PROCESS_ROLES": NODE["PROCESS_ROLES"],
        "KAFKA_INITIAL_CONTROLLERS": "1@a:9093:first,2@b:9093:second",
    }
    config = read(environ)
    assert (config.voters, config.warnings) == ({1: ("a", 9093), 2: ("b", 9093)}, [])


@pytest.mark.parametrize("name", ["KAFKA_OPTS", "KAFKA_HEAP_OPTS", "JAVA_TOOL_OPTIONS"])
def test_bitnami_reads_java_options_from_a_file(root: Path, name: str) -> None:
    (root / "options").write_text("-Djavax.net.ssl.trustStore=/ours.jks\n")
    config = read({**BITNAMI, f"{name}_FILE": f"{root}/options"})
    assert (config.security.system_properties, config.warnings) == ({"javax.net.ssl.trustStore": "/ours.jks"}, [])


BITNAMIS_OWN = {
    "CERTIFICATE_PASSWORD": "hidden",
    "CLIENT_PASSWORDS": "hidden",
    "CLIENT_USERS": "bob",
    "CLUSTER_ID": "id",
    "CONTROLLER_PASSWORD": "hidden",
    "CONTROLLER_USER": "bob",
    "INITIAL_CONTROLLERS": "1@b:9093:first",
    "INTER_BROKER_PASSWORD": "hidden",
    "INTER_BROKER_USER": "bob",
    "KRAFT_CLUSTER_ID": "id",
    "KRAFT_VERSION": "1",
    "SKIP_KRAFT_STORAGE_INIT": "true",
    "TLS_CLIENT_AUTH": "requested",
    "TLS_OTHER_CLIENT_AUTH": "required",
    "TLS_TRUSTSTORE_FILE": "/ours.jks",
    "TLS_TYPE": "PEM",
}


@pytest.mark.parametrize("is_mounted", [False, True])
@pytest.mark.parametrize("suffix", ["", "_FILE"])
def test_every_variable_has_an_effect_or_is_reported(root: Path, is_mounted: bool, suffix: str) -> None:
    def outcome(environ: dict[str, str]) -> object:
        ignored = IgnoredSettings()
        try:
            image = variables.read(environ, [], ignored)
        except ConfigError as error:
            return str(error)
        assert "hidden" not in str(ignored.warnings)
        settings = {each.key: each.value for each in image.settings}
        return settings, image.cluster_id, image.scram_users, image.formats_node, ignored.warnings

    users = {"KAFKA_CLIENT_USERS": "ann", "KAFKA_CLIENT_PASSWORDS": "a"}
    stores = {f"KAFKA_CFG_SSL_{name}_LOCATION": "/store" for name in ("KEYSTORE", "TRUSTSTORE")}
    silent = []
    for number, base in enumerate((BITNAMI, {**SASL, **users}, {**TLS, **stores, "CLUSTER_ID": "other"})):
        (root / "server.properties").unlink(missing_ok=True)
        if is_mounted:
            (root / "server.properties").write_text("\n".join(map("=".join, values(base).items())))
        environ = {**base, "KAFKA_MOUNTED_CONF_DIR": str(root)}
        before = outcome(environ)
        assert isinstance(before, tuple)
        for name, value in {**BITNAMIS_OWN, "BROKER_USER": "bob", "JAAS_OPTS": "-Da=b", "CFG_UNKNOWN": "1"}.items():
            (root / "value").write_text(value)
            after = outcome({**environ, f"KAFKA_{name}{suffix}": f"{root}/value" if suffix else value})
            if after == before and f"KAFKA_{name}: has no effect" not in str(before[-1]):
                silent.append((number, name))
    assert silent == []


@pytest.mark.parametrize(
    ("loser", "winner"),
    [
        ("KAFKA_CFG_LOG_DIRS", "KAFKA_LOGS_DIRS"),
        ("KAFKA_OPTS", "KAFKA_OPTS_FILE"),
        ("KAFKA_KRAFT_CLUSTER_ID", "KAFKA_CLUSTER_ID"),
        ("KAFKA_SSL_KEY_PASSWORD", "KAFKA_SSL_KEY_CREDENTIALS"),
    ],
)
def test_a_variable_that_another_overrides_is_reported(root: Path, loser: str, winner: str) -> None:
    (root / "value").write_text("first")
    ignored = IgnoredSettings()
    variables.read({**BITNAMI, winner: f"{root}/value", loser: "second"}, [], ignored)
    (warning,) = ignored.warnings
    assert loser in warning
    assert warning.endswith(f"{winner} has priority")
