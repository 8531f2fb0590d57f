"""The configuration from the environment variables of ZooKeeper's images."""

import os
from pathlib import Path

import pytest

from quorate.common import mounts
from quorate.errors import ConfigError
from quorate.servers.consensus.zab.configuration import Address
from quorate.servers.zookeeper.config import environment
from quorate.servers.zookeeper.config.member_config import MemberConfig
from quorate.servers.zookeeper.config.sasl import SASL_PROVIDER

pytestmark = pytest.mark.slow

SERVERS = "server.1=a:2888:3888;2181 server.2=0.0.0.0:2888:3888;2181\nserver.3=c:2888:3888;2181"
JAAS = 'Server { org.apache.zookeeper.server.auth.DigestLoginModule required user_bob="secret"; };'
BITNAMI = {"ALLOW_ANONYMOUS_LOGIN": "yes"}
CONFLUENT = {"ZOOKEEPER_CLIENT_PORT": "32181"}


def in_image(variables: dict[str, str], files: dict[str, str] | None = None, strict: bool = False) -> MemberConfig:
    contents = {path: text.encode() for path, text in (files or {}).items()}
    return environment.parse(
        {"ZOO_CONF_DIR": "/conf", **variables}, contents.__getitem__, contents.__contains__, strict
    )


def test_no_variables_mean_one_server_on_2181_with_data_in_the_working_directory() -> None:
    config = environment.parse({"HOME": "/home"}, lambda path: b"", lambda path: False, strict=True)
    assert (config.standalone, config.client_address, config.warnings) == (True, Address("0.0.0.0", 2181), [])
    assert config.data_dir == config.data_log_dir == os.path.abspath("zookeeper-data")


@pytest.mark.parametrize("variables", [{}, BITNAMI, CONFLUENT], ids=["official", "bitnami", "confluent"])
def test_the_image_runs_the_admin_server_by_default_but_without_backups(variables: dict[str, str]) -> None:
    config = in_image(variables, strict=True)
    assert (config.admin_enabled, config.admin_snapshot, config.admin_restore) == (True, False, False)
    assert in_image(variables | {"JVMFLAGS": "-Dzookeeper.admin.enableServer=true"}).admin_snapshot
    assert not in_image(variables | {"JVMFLAGS": "-Dzookeeper.admin.enableServer=false"}).admin_enabled


def test_the_admin_server_is_off_with_a_mounted_file_and_outside_the_image() -> None:
    assert not in_image({}, {"/conf/zoo.cfg": "dataDir=/data\nclientPort=2181\n"}).admin_enabled
    assert not environment.parse({}, lambda path: b"", lambda path: False).admin_enabled


def test_the_official_images_variables() -> None:
    config = in_image(
        {
            "ZOO_MY_ID": "2",
            "ZOO_SERVERS": SERVERS,
            "ZOO_INIT_LIMIT": "7",
            "ZOO_SYNC_LIMIT": "",
            "ZOO_AUTOPURGE_PURGEINTERVAL": "1",
            "ZOO_ADMINSERVER_ENABLED": "false",
            "ZOO_4LW_COMMANDS_WHITELIST": "ruok, mntr",
            "ZOO_MAX_CLIENT_CNXNS": "5",
            "ZOO_CFG_EXTRA": "maxClientCnxns=9 snapCount=500",
            "JVMFLAGS": "-Xmx1g -Djute.maxbuffer=0x400000 -Dzookeeper.snapCount=7 -Dfile.encoding=UTF-8",
            "SERVER_JVMFLAGS": "-Dzookeeper.log.dir=/logs -Dzookeeper.root.logger=INFO",
        }
    )
    assert (config.my_id, len(config.ensemble.servers), config.client_address) == (2, 3, Address("0.0.0.0", 2181))
    assert (config.data_dir, config.data_log_dir) == ("/data", "/datalog")
    assert (config.tick_time, config.init_limit_ticks, config.sync_limit_ticks) == (2000, 7, 2)
    assert (config.purge_interval, config.admin_enabled) == (3_600_000, False)
    assert config.four_letter_words == {"ruok", "mntr", "srvr"}
    assert (config.max_client_connections, config.snap_count, config.max_buffer) == (9, 500, 4 << 20)
    assert config.warnings == []


def test_one_server_can_run_as_an_ensemble() -> None:
    config = in_image({"ZOO_STANDALONE_ENABLED": "false"})
    assert (config.standalone, config.my_id, config.client_address) == (False, 1, Address("0.0.0.0", 2181))


def test_bitnamis_variables() -> None:
    config = in_image(
        {
            **BITNAMI,
            "ZOO_SERVER_ID": "7",
            "ZOO_SERVERS": "a:2888:3888::1,b:2888:3888::3 c:2888:3888::5;d:2888:3888:observer::7",
            "ZOO_PORT_NUMBER": "2182",
            "ZOO_ENABLE_AUTH": "no",
            "ZOO_ENABLE_ADMIN_SERVER": "no",
            "ZOO_LISTEN_ALLIPS_ENABLED": "yes",
            "ZOO_ENABLE_PROMETHEUS_METRICS": "yes",
            "ZOO_PROMETHEUS_METRICS_PORT_NUMBER": "9141",
            "ZOO_TLS_CLIENT_ENABLE": "true",
            "ZOO_TLS_CLIENT_KEYSTORE_FILE": "/certs/server.jks",
            "ZOO_TLS_CLIENT_AUTH": "none",
            "ZOO_CFG_autopurge_snapRetainCount": "9",
        }
    )
    assert [server.id for server in config.ensemble.servers] == [1, 3, 5, 7]
    assert config.ensemble.observes(config.my_id)
    ports = [address and address.port for address in (config.client_address, config.secure_address)]
    assert (ports, config.metrics_address) == ([2182, 3181], Address("0.0.0.0", 9141))
    assert (config.admin_enabled, config.quorum_listen_on_all_ips, config.purge_snapshots_kept) == (False, True, 9)
    assert config.warnings == []


def test_confluents_variables() -> None:
    config = in_image(
        {
            **CONFLUENT,
            "ZOOKEEPER_SERVER_ID": "3",
            "ZOOKEEPER_SERVERS": "a:2888:3888;b:2888:3888;c:2888:3888",
            "ZOOKEEPER_AUTOPURGE_SNAP_RETAIN_COUNT": "9",
            "ZOOKEEPER_AUTH_PROVIDER_SASL": SASL_PROVIDER,
            "KAFKA_OPTS": "-Djava.security.auth.login.config=/jaas -Dzookeeper.sessionRequireClientSASLAuth=true",
        },
        {"/jaas": JAAS},
    )
    assert (config.my_id, len(config.ensemble.servers), config.client_address) == (3, 3, Address("0.0.0.0", 32181))
    assert (config.data_dir, config.data_log_dir) == ("/var/lib/zookeeper/data", "/var/lib/zookeeper/log")
    assert (config.purge_snapshots_kept, sorted(config.logins.required), config.warnings) == (9, ["sasl"], [])


def test_the_variables_of_a_kubernetes_service_are_not_settings() -> None:
    links = {
        "ZOOKEEPER_CLIENT_PORT": "tcp://10.0.0.1:2181",
        "ZOOKEEPER_SERVICE_PORT_TLS": "3181",
        "ZOO_PORT_2181_TCP_ADDR": "10.0.0.1",
    }
    assert in_image(links) == in_image({})


def test_an_existing_myid_file_wins() -> None:
    config = in_image({"ZOO_MY_ID": "2", "ZOO_SERVERS": SERVERS}, {"/data/myid": "3\n"})
    assert (config.my_id, config.warnings) == (3, ["ZOO_MY_ID: myid: has no effect: /data/myid exists and holds '3'"])


def test_a_mounted_file_replaces_all_variables_except_the_id_and_the_java_options() -> None:
    files = {"/conf/zoo.cfg": "dataDir=/d\ninitLimit=1\nsyncLimit=1\nsnapCount=50\n" + SERVERS.replace(" ", "\n")}
    flags = "-Dzookeeper.snapCount=7 -Dzookeeper.skipACL=yes"
    config = in_image({"ZOO_MY_ID": "2", "ZOO_TICK_TIME": "1", "JVMFLAGS": flags}, files)
    assert (config.my_id, config.data_dir, config.snap_count, config.skip_acl) == (2, "/d", 50, True)
    assert config.warnings == ["the environment: ZOO_TICK_TIME: has no effect: /conf/zoo.cfg is used instead"]
    with pytest.raises(ConfigError, match=r"^ZOO_CFG_EXTRA: is refused"):
        in_image({"ZOO_CFG_EXTRA": "sslQuorum=true"}, files)


def test_zoo_servers_is_ignored_only_if_the_mounted_file_lists_members() -> None:
    text = "dataDir=/d\ninitLimit=1\nsyncLimit=1\n"
    assert in_image({"ZOO_SERVERS": SERVERS}, {"/conf/zoo.cfg": text + SERVERS.replace(" ", "\n")}).my_id == 1
    with pytest.raises(ConfigError, match=r"^ZOO_SERVERS: is refused"):
        in_image({"ZOO_SERVERS": SERVERS}, {"/conf/zoo.cfg": text})


def test_a_mounted_script_is_refused_if_it_sets_properties() -> None:
    assert in_image({}, {"/conf/java.env": "JVMFLAGS=-Xmx1g\n# -Dzookeeper.skipACL=yes"}) == in_image({})
    with pytest.raises(ConfigError, match=r"^/conf/java.env: scripts are not run"):
        in_image({}, {"/conf/java.env": 'SERVER_JVMFLAGS="-Djava.security.auth.login.config=/jaas"'})


@pytest.mark.parametrize("variables", [{}, {"ZOO_MY_ID": "1"}, BITNAMI, CONFLUENT])
def test_existing_data_and_then_a_volume_select_the_folders(variables: dict[str, str]) -> None:
    volume = {mounts.TABLE: "1 0 0:1 / / rw\n2 1 8:1 /volume /bitnami rw\n"}
    config = in_image(variables, volume)
    assert config.data_dir == config.data_log_dir == "/bitnami/zookeeper/data"
    config = in_image(variables, {**volume, "/data/version-2": ""})
    assert (config.data_dir, config.data_log_dir) == ("/data", "/datalog")


@pytest.mark.parametrize("variables", [{}, {"ZOO_MY_ID": "1"}, BITNAMI, CONFLUENT])
@pytest.mark.parametrize("folder", ["/data", "/var/lib/zookeeper/data"])
def test_the_users_volume_has_priority_over_the_images_own(variables: dict[str, str], folder: str) -> None:
    names = {"/data": "a" * 64, "/var/lib/zookeeper/data": "b" * 64, folder: "project_zookeeper"}
    table = "".join(f"2 1 8:1 /var/lib/docker/volumes/{name}/_data {point} rw\n" for point, name in names.items())
    assert in_image(variables, {mounts.TABLE: table}).data_dir == folder


def test_java_options_apply_next_to_a_named_file_and_a_script_is_reported() -> None:
    files = {
        "/etc/zoo.cfg": b"dataDir=/data\nclientPort=2181\nsnapCount=7",
        "/etc/java.env": b"SERVER_JVMFLAGS=-Dzookeeper.skipACL=no",
        "/jaas": JAAS.encode(),
    }
    flags = (
        f"-Djava.security.auth.login.config=/jaas -Dzookeeper.authProvider.1={SASL_PROVIDER} -Dzookeeper.snapCount=9"
    )
    variables = {"SERVER_JVMFLAGS": flags, "ZOO_SERVERS": "stray"}
    config = environment.parse_file("/etc/zoo.cfg", variables, files.__getitem__, files.__contains__)
    assert (config.logins.clients is not None, config.snap_count) == (True, 7)
    (warning,) = config.warnings
    assert warning.startswith("/etc/java.env: -D: scripts are not run")


def test_a_stray_bitnami_variable_changes_neither_the_folders_nor_the_port() -> None:
    assert in_image(BITNAMI, {mounts.TABLE: "1 0 0:1 / / rw\n"}).data_dir == "/data"
    config = in_image({**CONFLUENT, **BITNAMI})
    assert (config.data_dir, config.client_address) == ("/var/lib/zookeeper/data", Address("0.0.0.0", 32181))


def test_an_unknown_variable_is_a_warning_or_with_strict_config_an_error() -> None:
    (warning,) = in_image({"ZOO_TICKTIME": "1"}).warnings
    assert warning.startswith("the environment: ZOO_TICKTIME: has no effect")
    assert warning.endswith("did you mean ZOO_TICK_TIME?")
    with pytest.raises(ConfigError, match=r"ZOO_TICKTIME.*--strict-config"):
        in_image({"ZOO_TICKTIME": "1"}, strict=True)


@pytest.mark.parametrize(
    ("others", "name", "value"),
    [
        ({}, "ZOO_TICK_TIME", "fast"),
        ({}, "ZOO_MY_ID", "one"),
        ({"ZOO_SERVERS": SERVERS}, "ZOO_MY_ID", "4"),
        ({}, "ZOO_SERVERS", "server.1=a:2888"),
        ({}, "ZOO_SERVERS", "a:2888:3888"),
        ({}, "ZOO_CFG_EXTRA", "ssl.keyStore.password=top secret"),
        ({}, "ZOO_CFG_EXTRA", "audit.enable=true"),
        ({}, "JVMFLAGS", "-Dzookeeper.sessionRequireClientSASLAuth=true"),
        ({}, "ZOO_TLS_CLIENT_ENABLE", "yes"),
        ({}, "ZOOKEEPER_SERVERS", "a:2888:3888;b:2888:3888"),
        ({}, "ZOO_ENABLE_AUTH", "yes"),
        ({}, "ALLOW_ANONYMOUS_LOGIN", "no"),
        ({"ZOO_MY_ID": "1"}, "ZOO_ENABLE_AUTH", "yes"),
        ({"ZOO_MY_ID": "1"}, "ALLOW_ANONYMOUS_LOGIN", "no"),
        (BITNAMI, "ZOO_ENABLE_QUORUM_AUTH", "yes"),
        (BITNAMI, "ZOO_SERVER_PASSWORDS", "secret"),
        (BITNAMI, "ZOO_TLS_CLIENT_ENABLE", "maybe"),
        (BITNAMI, "ZOO_TLS_CLIENT_ENABLE", "yes"),
        (CONFLUENT, "ZOOKEEPER_GROUPS", "1:2:3"),
        (CONFLUENT, "ZOOKEEPER_SSL_OCPS", "true"),
    ],
)
def test_an_error_names_the_variable_and_shows_no_secret(others: dict[str, str], name: str, value: str) -> None:
    with pytest.raises(ConfigError, match=f"^{name}: ") as caught:
        in_image({**others, name: value})
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize("name", ["EXTRA_ARGS", "KAFKA_JVM_PERFORMANCE_OPTS", "JDK_JAVA_OPTIONS", "_JAVA_OPTIONS"])
def test_every_variable_that_reaches_the_jvm_applies(name: str) -> None:
    assert in_image({**CONFLUENT, name: "-Dzookeeper.snapCount=7"}).snap_count == 7


def test_jvmflags_overrides_server_jvmflags_and_may_be_in_a_file() -> None:
    others = {"SERVER_JVMFLAGS": "-Dzookeeper.skipACL=yes"}
    assert not in_image({**others, "JVMFLAGS": "-Dzookeeper.skipACL=no"}).skip_acl
    assert not in_image({**others, "JVMFLAGS_FILE": "/flags"}, {"/flags": "-Dzookeeper.skipACL=no\n"}).skip_acl


@pytest.mark.parametrize(
    ("variables", "file"), [({"ZOOCFGDIR": "/etc/zk"}, "/etc/zk/zoo.cfg"), ({"ZOOCFG": "one.cfg"}, "/conf/one.cfg")]
)
def test_the_start_scripts_variables_select_the_file(variables: dict[str, str], file: str) -> None:
    assert in_image(variables, {file: "dataDir=/d\nclientPort=1"}).file == file
    with pytest.raises(ConfigError, match=f"^{file}: there is no such file"):
        in_image(variables)
    assert in_image({"ZOOCFGDIR": "/conf"}) == in_image({})


@pytest.mark.parametrize("file", ["/opt/bitnami/zookeeper/conf/java.env", "/etc/kafka/zookeeper.properties"])
def test_a_file_of_another_image_is_not_ignored(file: str) -> None:
    with pytest.raises(ConfigError, match=f"^{file}: "):
        in_image({}, {file: "JVMFLAGS=-Dzookeeper.sessionRequireClientSASLAuth=true"})


def test_zoo_data_dir_does_not_move_the_data_off_bitnamis_volume() -> None:
    config = in_image({**BITNAMI, "ZOO_DATA_DIR": "/elsewhere"}, {mounts.TABLE: "2 1 8:1 /volume /bitnami rw\n"})
    assert config.data_dir == "/bitnami/zookeeper/data"
    assert in_image({**BITNAMI, "ZOO_DATA_DIR": "/elsewhere"}).data_dir == "/elsewhere"


@pytest.mark.parametrize("folder", ["/var/lib/zookeeper/data", "/elsewhere"])
def test_a_folder_that_misses_the_users_volume_is_reported(folder: str) -> None:
    root = "1 0 0:1 / / rw - overlay overlay rw\n"
    own = f"3 2 8:1 /volumes/{'a' * 64}/_data /var/lib/zookeeper/data rw\n"
    variables = {"ZOO_DATA_DIR": folder, "ZOO_DATA_LOG_DIR": folder}
    assert in_image(variables, {mounts.TABLE: root + own}).warnings == []
    (warning,) = in_image(variables, {mounts.TABLE: f"{root}2 1 8:1 /mine /var/lib/zookeeper rw\n{own}"}).warnings
    assert warning.startswith(f"{folder} is not on the volume at /var/lib/zookeeper")


def test_backups_load_a_file_with_the_java_options(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "zoo.cfg").write_text(f"dataDir={tmp_path}\nclientPort=2181")
    monkeypatch.setenv(
        "SERVER_JVMFLAGS", "-Dzookeeper.enforce.auth.enabled=true -Dzookeeper.enforce.auth.schemes=digest"
    )
    assert list(environment.load(f"{tmp_path}/zoo.cfg").logins.required) == ["digest"]


@pytest.mark.parametrize("name", ["ZOO_LOG_DIR", "ZOO_LOG4J_PROP", "ZOOKEEPER_LOG4J_ROOT_LOGLEVEL"])
def test_a_variable_for_logging_is_not_mistaken_for_the_transaction_logs_folder(name: str) -> None:
    (warning,) = in_image({name: "/logs"}).warnings
    assert warning.endswith(f"{name}: has no effect: Quorate logs to standard error; see --log-level")


def test_a_data_folder_that_bitnamis_volume_overrides_is_reported() -> None:
    config = in_image({**BITNAMI, "ZOO_DATA_DIR": "/mine"}, {mounts.TABLE: "2 1 8:1 /a /bitnami rw\n"})
    assert config.data_dir == "/bitnami/zookeeper/data"
    assert config.warnings == [f"the environment: ZOO_DATA_DIR: has no effect: the volume at {config.data_dir} is used"]
