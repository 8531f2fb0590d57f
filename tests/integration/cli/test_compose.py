"""``quorate run --compose``: the options that a compose file becomes, and real clients on its ports."""

import argparse
import os
import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
import yaml
from tests.support.processes import ROOT, free_ports

from quorate.cli import up_options
from quorate.cli.commands import run
from quorate.errors import UsageError

BROKERS = """
x-broker: &broker
  image: wurstmeister/kafka:${TAG:-2.13-2.8.1}
  env_file: [broker.env, {path: absent.env, required: false}]
services:
  zoo: {image: "zookeeper:3.9", ports: ["127.0.0.1:${ZOO:-2181}:2181"], environment: {ZOO_TICK_TIME: 700}}
  one:
    <<: *broker
    ports: ["29092:29092", "${ONE:-9092}:9092"]
    environment:
      KAFKA_BROKER_ID: 1
      KAFKA_ADVERTISED_LISTENERS: IN://one:29092,OUT://localhost:${ONE:-9092}
      KAFKA_CREATE_TOPICS: orders:3:2:compact,wide:1:3
  two:
    <<: *broker
    ports: [{target: 9092, published: "${TWO:-9094}"}]
    environment:
      - KAFKA_BROKER_ID=2
      - KAFKA_ADVERTISED_LISTENERS=IN://two:29092,OUT://localhost:${TWO:-9094}
  topics: {<<: *broker, command: kafka-topics --list}
  db: {image: "postgres:17", environment: {POSTGRES_PASSWORD: "${UNSET:?only db needs it}"}}
  cache: {image: redis, profiles: [cache]}
"""
BROKER_ENV = """
KAFKA_ZOOKEEPER_CONNECT=zoo:2181
KAFKA_LISTENERS=IN://:29092,OUT://:9092
KAFKA_LISTENER_SECURITY_PROTOCOL_MAP='IN:PLAINTEXT,OUT:PLAINTEXT'
KAFKA_INTER_BROKER_LISTENER_NAME=IN  # not for clients
export KAFKA_NUM_PARTITIONS="${PARTITIONS}"
KAFKA_AUTHORIZER_CLASS_NAME=kafka.security.authorizer.AclAuthorizer
KAFKA_ALLOW_EVERYONE_IF_NO_ACL_FOUND=true
"""
SENTINELS = """
services:
  replica:
    image: bitnami/redis
    environment:
      {REDIS_REPLICATION_MODE: slave, REDIS_MASTER_HOST: master, REDIS_PASSWORD: ä b, REDIS_MASTER_PASSWORD: ä b}
  master:
    image: docker.io/library/redis:7
    command: sh -c 'exec redis-server --requirepass "$$SECRET" --rename-command KEYS "" --rename-command DBSIZE n'
    environment: {SECRET: ä b}
    ports: ["${ONE:-6379}:6379"]
  sentinel:
    image: bitnami/redis-sentinel
    environment: [REDIS_MASTER_HOST=master, REDIS_MASTER_SET=shop, REDIS_SENTINEL_QUORUM=1, REDIS_MASTER_PASSWORD=ä b]
    ports: ["${TWO:-26379}:26379"]
"""
KAFKA_CLIENT = """
import sys, kazoo.client
from confluent_kafka.admin import AdminClient
one, two, zoo = map(int, sys.argv[1:])
found = AdminClient({"bootstrap.servers": f"localhost:{two}"}).list_topics(timeout=100)
assert {(each.host, each.port) for each in found.brokers.values()} == {("localhost", one), ("localhost", two)}
assert [len(each.replicas) for each in found.topics["orders"].partitions.values()] == [2, 2, 2]
kazoo.client.KazooClient(f"127.0.0.1:{zoo}").start(100)
"""
REDIS_CLIENT = """
import os, sys, redis
one, two, _ = map(int, sys.argv[1:])
sentinel = redis.Sentinel([("127.0.0.1", two)], password="ä b", socket_timeout=100)
assert sentinel.discover_master("shop")[1] == one and sentinel.master_for("shop").set("key", 1)
assert sentinel.master_for("shop").execute_command("n") == 1
assert (os.environ["REDIS_SENTINEL_MASTER"], os.environ["REDIS_PASSWORD"]) == ("shop", "ä b")
"""
REDIS_DEFAULTS = {"appendonly": "no", "save": "3600 1 300 100 60 10000"}
DEFAULTS = {"redis": REDIS_DEFAULTS, "zookeeper": {"tickTime": "2000", "maxSessionTimeout": "40000"}}

Translate = Callable[..., argparse.Namespace]


@pytest.fixture
def file(tmp_path: Path) -> Path:
    (tmp_path / ".env").write_text("PARTITIONS=4\n")
    (tmp_path / "broker.env").write_text(BROKER_ENV)
    return tmp_path / "compose.yml"


@pytest.fixture
def translate(file: Path, monkeypatch: pytest.MonkeyPatch) -> Translate:
    """Return a function from a file's text and further options to the options that the cluster gets."""
    monkeypatch.delenv("COMPOSE_PROFILES", raising=False)

    def call(text: str, *options: str) -> argparse.Namespace:
        file.write_text(text)
        parser = argparse.ArgumentParser()
        run.add_arguments(parser)
        arguments = parser.parse_args([*options, f"--compose={file}"])
        names = run.services(arguments)
        arguments.port, arguments.set = up_options.ports(arguments, names), up_options.settings(arguments, names)
        return arguments

    return call


def test_brokers_in_zookeeper_mode_become_one_cluster(translate: Translate, capsys: pytest.CaptureFixture[str]) -> None:
    found = translate(BROKERS)
    assert (found.services, found.advertise) == ("zookeeper=1,kafka=2", "localhost")
    assert found.port == {"zookeeper/1": 2181, "kafka/1": 9092, "kafka/2": 9094}
    assert found.set["zookeeper"] == {"tickTime": "700", "maxSessionTimeout": "14000"}
    assert found.set["kafka"] == {
        "quorate.zookeeper.errors": "true",
        "allow.everyone.if.no.acl.found": "true",
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "default.replication.factor": "1",
        "min.insync.replicas": "1",
        "num.partitions": "4",
    }
    assert found.topic == [("orders", 3, 2, {"cleanup.policy": "compact"})]
    assert capsys.readouterr().err.replace("quorate: ", "").splitlines() == [
        "starting zookeeper for zoo on port 2181",
        "starting kafka for one on port 9092, two on port 9094",
        "not starting topics (it has its own command; --topic creates topics)",
        "not starting db (postgres:17)",
        "not starting cache (it needs COMPOSE_PROFILES=cache)",
        "warning: one: too few brokers to create wide",
        "warning: one: nothing listens on its other ports: 29092",
    ]


def test_options_and_variables_override_the_file(translate: Translate, monkeypatch: pytest.MonkeyPatch) -> None:
    found = translate(
        BROKERS, "--services=kafka=3", "--port=kafka=7000", "--set=kafka.num.partitions=6", "--topic=orders"
    )
    assert up_options.services(found) == {"kafka": 3}
    assert (found.port, found.set["kafka"]["num.partitions"]) == ({"kafka": 7000}, "6")
    assert [topic[:2] for topic in found.topic] == [("orders", None), ("wide", 1)]
    monkeypatch.setenv("PARTITIONS", "5")
    monkeypatch.setenv("COMPOSE_PROFILES", "other,cache")
    found = translate(BROKERS)
    assert (found.services, found.set["kafka"]["num.partitions"]) == ("zookeeper=1,kafka=2,redis=1", "5")


def test_mounted_files_of_redis_and_consul(
    translate: Translate, file: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (file.parent / "s.conf").write_text("# it's a comment\nport 5000\nsentinel monitor main redis 6379 2\n")
    (file.parent / "c.json").write_text('{"datacenter": "eu", "connect": {"enabled": true}}')
    found = translate("""
services:
  redis: {image: redis, command: [--maxmemory 9mb], ports: [6379-6380:6379-6380, 22:22, 53:53/udp]}
  sentinel:
    {image: redis, command: redis-server /c/s.conf --sentinel, volumes: [".:/c:ro"], network_mode: host, scale: 3}
  consul:
    image: hashicorp/consul
    command: agent -dev -client 0.0.0.0 -http-port 80
    ports: ["8500:80"]
    volumes: [{type: bind, source: ./c.json, target: /consul/config/c.json}]
""")
    assert found.services == "redis=1,sentinel=3,consul=1"
    assert found.port == {"redis/1": 6379, "sentinel/1": 5000, "consul/1": 8500}
    assert found.set == {
        "redis": REDIS_DEFAULTS | {"maxmemory": "9mb"},
        "sentinel": {"master-name": "main", "quorum": "2"},
        "consul": {"datacenter": "eu"},
    }
    lines = capsys.readouterr().err
    for part in ("other ports: 6380, 22\n", "c.json:1: connect.enabled: no effect"):
        assert part in lines


@pytest.mark.parametrize(
    "service",
    [
        {"image": "valkey/valkey", "environment": {"VALKEY_EXTRA_FLAGS": "--requirepass x"}},
        {"image": "redis", "command": ["sh", "-c", "redis-server \\\n  --requirepass x\n"]},
    ],
)
def test_other_ways_to_set_a_password(translate: Translate, service: dict[str, object]) -> None:
    assert translate(yaml.safe_dump({"services": {"a": service}})).set["redis"] == REDIS_DEFAULTS | {"requirepass": "x"}


@pytest.mark.parametrize(
    ("keys", "warning"),
    [
        ("ports: ['6379:6379', '16379:6379', 6379]", "nothing listens on its other ports: 16379"),
        ("environment: [REDIS_PASSWORD=x]", "REDIS_PASSWORD has no effect here"),
        ("volumes: ['./r.conf:/etc/r.conf', 'data:/data']", "/etc/r.conf has no effect here"),
    ],
)
def test_what_is_left_out_is_reported(
    translate: Translate, capsys: pytest.CaptureFixture[str], keys: str, warning: str
) -> None:
    translate(f"services: {{a: {{image: redis, {keys}}}}}")
    assert f"warning: a: {warning}\n" in capsys.readouterr().err


def test_harmless_settings_are_accepted(translate: Translate, capsys: pytest.CaptureFixture[str]) -> None:
    found = translate("""
services:
  off: {image: redis, deploy: {replicas: 0}}
  zoo: {image: zookeeper, volumes: ["secrets:/etc/zookeeper/secrets"]}
  consul: {image: consul, environment: {CONSUL_LOCAL_CONFIG: '{"acl": {"enabled": false, "default_policy": "deny"}}'}}
  kafka:
    image: wurstmeister/kafka
    restart: always
    ports: ["9092:9092"]
    volumes: ["/var/run/docker.sock:/var/run/docker.sock", "./data:/kafka"]
    environment: {HOSTNAME_COMMAND: exit 1, KAFKA_ZOOKEEPER_CONNECT: "zoo:2181", TZ: UTC}
""")
    assert found.services == "zookeeper=1,consul=1,kafka=1"
    assert (found.port, found.advertise) == ({"kafka/1": 9092}, "localhost")
    assert capsys.readouterr().err.replace("quorate: ", "").splitlines()[3:] == [
        "not starting off (it has no replicas)",
        "warning: zoo: /etc/zookeeper/secrets has no effect here",
        "warning: kafka: HOSTNAME_COMMAND is not run; localhost replaces its output",
    ]


@pytest.mark.parametrize(
    ("image", "volume", "name", "message"),
    [
        ("consul", "/consul", "config/a.hcl", "acl.enabled is not carried out"),
        ("bitnami/kafka", "/bitnami/kafka", "config/server.properties", "/bitnami/kafka/config is not carried out"),
    ],
)
def test_settings_inside_a_mounted_folder_are_found(
    translate: Translate, file: Path, image: str, volume: str, name: str, message: str
) -> None:
    (file.parent / "config").mkdir()
    (file.parent / name).write_text("acl { enabled = true }")
    with pytest.raises(UsageError, match=message):
        translate(f"services: {{a: {{image: {image}, volumes: ['.:{volume}']}}}}")


def test_only_the_first_cluster_of_a_service_starts(translate: Translate, capsys: pytest.CaptureFixture[str]) -> None:
    images = {"a": "redis", "b": "redis", "c": "apache/kafka", "d": "apache/kafka", "e": "zookeeper", "f": "zookeeper"}
    found = translate(yaml.safe_dump({"services": {name: {"image": image} for name, image in images.items()}}))
    assert found.services == "redis=1,kafka=1,zookeeper=1"
    assert capsys.readouterr().err.count("(a second ") == 3


def _kraft_node(number: int, hosts: list[str]) -> dict[str, object]:
    voters = ",".join(f"{other}@{host}:9093" for other, host in enumerate(hosts, 1))
    values = {"NODE_ID": number, "PROCESS_ROLES": "broker,controller", "CONTROLLER_QUORUM_VOTERS": voters}
    values |= {"LISTENERS": "PLAINTEXT://:9092,CONTROLLER://:9093", "CONTROLLER_LISTENER_NAMES": "CONTROLLER"}
    return {"image": "apache/kafka", "environment": {f"KAFKA_{name}": value for name, value in values.items()}}


def _zookeeper_node(number: int, hosts: list[str]) -> dict[str, object]:
    lines = [f"server.{n}={'0.0.0.0' if n == number else host}:2888:3888;2181" for n, host in enumerate(hosts, 1)]
    return {"image": "zookeeper", "environment": {"ZOO_MY_ID": number, "ZOO_SERVERS": " ".join(lines)}}


def _consul_node(number: int, hosts: list[str]) -> dict[str, object]:
    return {"image": "consul", "command": f"agent -retry-join {hosts[0]}:8301" if number > 1 else "agent -dev"}


@pytest.mark.parametrize("node", [_kraft_node, _zookeeper_node, _consul_node])
def test_clusters_of_several_members_are_not_merged(
    translate: Translate, node: Callable[[int, list[str]], dict[str, object]], capsys: pytest.CaptureFixture[str]
) -> None:
    services = {
        f"{cluster}{number}": node(number, [f"{cluster}-1", f"{cluster}-2"]) | {"hostname": f"{cluster}-{number}"}
        for number in (2, 1)
        for cluster in "ab"
    }
    translate(yaml.safe_dump({"services": services}, sort_keys=False))
    report = capsys.readouterr().err
    assert "for a2 on a free port, a1 on a free port\n" in report
    assert re.findall(r"not starting (\w+) \(a second ", report) == ["b2", "b1"]


def test_brokers_may_name_different_members_of_an_ensemble(translate: Translate) -> None:
    services = {f"z{number}": _zookeeper_node(number, ["z1", "z2"]) for number in (1, 2)}
    for name, address in {"a": "z1:2181", "b": "z2:2181", "c": "z1:2181/other"}.items():
        values = {"KAFKA_ZOOKEEPER_CONNECT": address, "KAFKA_ADVERTISED_LISTENERS": f"PLAINTEXT://{name}:9092"}
        services[name] = {"image": "confluentinc/cp-kafka", "environment": values}
    assert translate(yaml.safe_dump({"services": services})).services == "kafka=2,zookeeper=2"


def test_agent_with_an_unknown_address_joins_the_first_other(
    translate: Translate, capsys: pytest.CaptureFixture[str]
) -> None:
    found = translate("services: {a: {image: consul, command: agent -join 172.17.0.2}, b: {image: consul}}")
    assert found.services == "consul=2"
    assert "warning: a: no service has the address 172.17.0.2, so it joins b" in capsys.readouterr().err


def test_unknown_address_links_no_other_datacenter(translate: Translate) -> None:
    found = translate("services: {a: {image: consul}, b: {image: consul, command: agent -datacenter b -join 10.0.0.2}}")
    assert (found.services, found.set) == ("consul=1", {})


@pytest.mark.parametrize(
    ("mode", "second", "services"), [("service:z", 2181, "kafka=2"), ("host", 2182, "kafka=1"), ("", 2181, "kafka=1")]
)
def test_localhost_links_only_one_port_of_a_shared_network(
    translate: Translate, mode: str, second: int, services: str
) -> None:
    def broker(port: int) -> dict[str, object]:
        values = {
            "KAFKA_ZOOKEEPER_CONNECT": f"localhost:{port}",
            "KAFKA_ADVERTISED_LISTENERS": f"PLAINTEXT://a:1{port}",
        }
        return {"image": "confluentinc/cp-kafka", "hostname": "localhost", "network_mode": mode, "environment": values}

    assert translate(yaml.safe_dump({"services": {"a": broker(2181), "b": broker(second)}})).services == services


@pytest.mark.parametrize("ports", ["4000:6379-6380", "4000-4002:6379-6380", "4001-4000:6379"])
def test_port_ranges_must_match(translate: Translate, ports: str) -> None:
    with pytest.raises(UsageError, match=f"invalid port '{ports}'"):
        translate(f"services: {{a: {{image: redis, ports: ['{ports}']}}}}")


@pytest.mark.parametrize(("variable", "port"), [("", 2181), (", ZOO_PORT: 2182", 2182)])
def test_zookeeper_3_4_has_a_client_port(translate: Translate, variable: str, port: int) -> None:
    values = f"ZOO_MY_ID: 1, ZOO_SERVERS: 'server.1=a:2888:3888'{variable}"
    found = translate(f"services: {{a: {{image: 'zookeeper:3.4', ports: ['4000:{port}'], environment: {{{values}}}}}}}")
    assert found.port == {"zookeeper/1": 4000}


def test_each_replica_gets_a_port_of_the_range(translate: Translate) -> None:
    sentinel = "{image: bitnami/redis-sentinel, ports: ['4000-4001:26379'], scale: 3}"
    found = translate(f"services: {{a: {{image: redis}}, b: {sentinel}}}")
    assert (found.services, found.port) == ("redis=1,sentinel=3", {"sentinel/1": 4000, "sentinel/2": 4001})


def test_bitnami_images_share_their_variables_and_a_folder(translate: Translate, file: Path) -> None:
    (file.parent / "overrides.conf").write_text("rename-command FLUSHALL ''\nrename-command FLUSHDB ''")
    values = {"REDIS_PORT_NUMBER": 1, "REDIS_SENTINEL_PORT_NUMBER": 2, "REDIS_MASTER_SET": "shop"}
    volumes = [".:/opt/bitnami/redis/mounted-etc"]
    master = {"image": "bitnami/redis", "environment": values, "ports": ["4000:1"], "volumes": volumes}
    sentinel = {"image": "bitnami/redis-sentinel", "environment": values, "ports": ["4001:2"]}
    found = translate(yaml.safe_dump({"services": {"a": master, "b": sentinel}}))
    assert found.port == {"redis/1": 4000, "sentinel/1": 4001}
    assert found.set["redis"] == {"rename-command": 'FLUSHALL "" FLUSHDB ""'}


@pytest.mark.parametrize(
    ("services", "message"),
    [
        ("{a: {image: apache/kafka, ports: ['1:1', '2:2'], environment: ['KAFKA_LISTENERS=IN://a:1,OUT://pc:2',"
         " KAFKA_INTER_BROKER_LISTENER_NAME=IN, 'KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=IN:PLAINTEXT,OUT:SSL,"
         "CONTROLLER:PLAINTEXT']}}", "a: the listener OUT uses SSL"),
        ("{a: {image: apache/kafka, environment: [KAFKA_LISTENERS=SSL://a:1, KAFKA_INTER_BROKER_LISTENER_NAME=SSL,"
         " 'KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=SSL:SSL,CONTROLLER:PLAINTEXT']}}", "a: the listener SSL uses SSL"),
        ("{a: {image: zookeeper, volumes: ['./z:/conf/zoo.cfg']}}", "/conf/zoo.cfg is not carried out"),
        ("{a: {image: bitnami/zookeeper, environment: {ZOO_ENABLE_AUTH: yes}}}", "a: it uses logins.*--security"),
        ("{a: {image: zookeeper, environment: [JVMFLAGS=-Djava.security.auth.login.config=/j]}}", "--security"),
        ("{a: {image: redis, command: [sh, -c, \"redis-server --requirepass 'a$$b'\"]}}", "its script is not run"),
        ("{a: {image: redis, command: sh -c 'redis-server --requirepass $$P', environment: {P: 'a\\b'}}}", "script"),
        ("{a: {image: redis, command: redis-server --aclfile /users}}", "aclfile is not carried out"),
        ("{a: {image: redis, command: redis-server /etc/redis.conf}}", "/etc/redis.conf is not mounted"),
        ("{a: {image: redis, command: sh -c 'cd / && redis-server'}}", "its script is not run"),
        ("{a: {image: bitnami/redis, environment: {REDIS_TLS_ENABLED: yes}}}", "REDIS_TLS_ENABLED is not carried out"),
        ("{a: {image: redis}, b: {image: redis, command: --slaveof a 1 --requirepass x}}", "requirepass .another"),
        ("{a: {image: bitnami/redis-sentinel}}", "need one Redis master with a known image, found 0"),
        ("{a: {image: consul, command: 'agent -hcl acl{enabled=true}'}}", "acl.enabled is not carried out"),
        ("{a: {image: consul, configs: [{source: c, target: /consul/config/c.json}]}}", "c.json is not mounted"),
        ("{a: {image: zookeeper, secrets: [s, {source: c, target: /conf/zoo.cfg}]}}", "zoo.cfg is not carried out"),
        ("{a: {image: redis, ports: ['${NO_SUCH_PORT:?see README}:1']}}", "NO_SUCH_PORT is required: see README"),
        ("{a: {image: redis, ports: [{}]}}", "a: its ports, variables, volumes or command are invalid"),
        ("{a: {image: redis, ports: ['63 79:6379']}}", "invalid port '63 79:6379'"),
        ("{a: {image: redis, ports: ['70000:6379']}}", "invalid port '70000:6379'"),
        ("{a: {image: redis, post_start: [{command: ./users.sh}]}}", "post_start is not carried out"),
        ("{a: {image: consul, volumes_from: [b]}}", "volumes_from is not carried out"),
        ("{a: {image: other/redis, environment: [REDIS_PASSWORD=x]}}", "REDIS_PASSWORD is not carried out"),
        ("{a: {image: redis, entrypoint: /s/run.sh, volumes: ['./s:/s']}}", "its script is not run"),
        ("{a: {image: bitnami/redis, volumes: ['./r:/opt/bitnami/redis/etc/redis.conf']}}", "redis.conf is not"),
        ("{a: {image: zookeeper, volumes: ['./j:/conf/java.env']}}", "java.env is not carried out"),
        ("{a: {image: zookeeper, environment: [JVMFLAGS_FILE=/f]}}", "JVMFLAGS_FILE is not carried out"),
        ("{a: {image: apache/kafka, volumes: ['shared:/mnt/shared/config']}}", "config is not carried out"),
        ("{a: {image: consul, command: agent -config-dir /consul/config/more}}", "more is not mounted"),
        ("{a: {image: zookeeper, environment: [ZOO_CONF_DIR=/x]}}", "ZOO_CONF_DIR is not carried out"),
        ("{a: {image: bitnami/redis, environment: [REDIS_OVERRIDES_FILE=/x]}}", "OVERRIDES_FILE is not carried out"),
        ("{a: {image: consul, command: agent -https-port 8501}}", "ports.https is not carried out"),
        ("{a: {image: redis, command: sh -c 'redis-server --requirepass $$0' x}}", "its script is not run"),
        ("{a: {image: redis, ports: ['1:6379:6379']}}", "invalid port '1:6379:6379'"),
        ("{a: {image: redis, command: '--requirepass ${NO_SUCH_PASSWORD}'}}", "0 values.*NO_SUCH_PASSWORD is not"),
        ("{a: {image: postgres}}", "no service has a known image"),
        ("[", r"compose.yml:1: invalid YAML"),
        ("[]", "expected a compose file"),
    ],
)  # fmt: skip
def test_what_cannot_be_carried_out_safely_is_refused(translate: Translate, services: str, message: str) -> None:
    with pytest.raises(UsageError, match=message):
        translate(f"services: {services}")


@pytest.mark.parametrize(
    ("keys", "name"),
    [
        ("image: redis, colour: red", "colour"),
        ("image: redis, build: .", "build"),
        ("image: redis, command: --no-such-option x", "no-such-option"),
        ("image: redis, command: --user alice on --user default on nopass ~* +@all", "user"),
        ("image: redis, command: --user default on nopass ~* +@all -@dangerous", "user"),
        ("image: redis, volumes: ['./bin:/usr/local/bin']", "/usr/local/bin"),
        ("image: other/redis, environment: [REDIS_SECRET=x]", "REDIS_SECRET"),
        ("image: bitnami/redis, environment: [REDIS_OPEN_TO_ALL=no]", "REDIS_OPEN_TO_ALL"),
        ("image: bitnami/consul, environment: [CONSUL_MASTER_TOKEN=x]", "CONSUL_MASTER_TOKEN"),
        ("image: consul, command: [agent, -hcl, 'watches=[{type=\"nodes\"}]']", "watches"),
        ("image: zookeeper, environment: [ZOO_KERBEROS_REALM=x]", "ZOO_KERBEROS_REALM"),
        ("image: zookeeper, environment: [ZOO_CFG_EXTRA=noSuchKey=x]", "noSuchKey"),
        (
            "image: zookeeper, environment: [ZOO_SERVERS=server.1=a:1:2;3 server.2=b:1:2 server.3=c:1:2:observer]",
            "observer",
        ),
        ("image: zookeeper, ports: [2181], command: /start-with-logins", "command"),
        ("image: apache/kafka, environment: [KRB5_CONFIG=/k]", "KRB5_CONFIG"),
        ("image: bitnami/kafka, volumes: ['./i:/opt/bitnami/scripts/libkafka.sh']", "/opt/bitnami/scripts/libkafka.sh"),
    ],
)
def test_what_is_not_known_to_be_harmless_needs_an_option(
    translate: Translate, capsys: pytest.CaptureFixture[str], keys: str, name: str
) -> None:
    text = f"services: {{a: {{{keys}}}}}"
    with pytest.raises(UsageError, match=f"a: {name}.* is not carried out.* --compose-ignore {name}$"):
        translate(text)
    found = translate(text, f"--compose-ignore=other,{name}").set
    assert all(settings == DEFAULTS[service] for service, settings in found.items() if service != "kafka")
    assert f"warning: a: {name} is ignored" in capsys.readouterr().err


def test_no_setting_of_a_further_member_is_lost(translate: Translate) -> None:
    text = "services: {a: {image: redis, command: --maxclients 9}, b: {image: redis, command: --slaveof a 1 %s}}"
    found = translate(text % "--rename-command KEYS k --save 9 1 --save 5 2")
    assert found.set["redis"] == {"appendonly": "no", "maxclients": "9", "rename-command": "KEYS k", "save": "9 1 5 2"}
    with pytest.raises(UsageError, match=r"b: maxclients \(another member has another value\) is not carried out"):
        translate(text % "--maxclients 8")


@pytest.mark.parametrize(
    ("follower", "name"),
    [
        ("image: redis, command: --replicaof a 6379 --requirepass x", "masterauth"),
        ("image: redis, command: --replicaof a 6379 --requirepass x --masterauth y", "masterauth"),
        ("image: bitnami/redis-sentinel, environment: [REDIS_MASTER_HOST=a]", "auth-pass"),
    ],
)
def test_followers_need_the_masters_password(translate: Translate, follower: str, name: str) -> None:
    with pytest.raises(UsageError, match=f"b: a missing or wrong {name} .* --compose-ignore {name}$"):
        translate(f"services: {{a: {{image: redis, command: --requirepass x}}, b: {{{follower}}}}}")


def test_bitnami_decides_the_role_by_the_mode_and_has_a_quorum_of_two(translate: Translate) -> None:
    found = translate("""
services:
  a: {image: bitnami/redis, environment: [REDIS_REPLICATION_MODE=master, REDIS_MASTER_HOST=a]}
  b: {image: bitnami/redis-sentinel, environment: [REDIS_MASTER_HOST=a]}
""")
    assert (found.services, found.set) == ("redis=1,sentinel=1", {"sentinel": {"quorum": "2"}})


@pytest.mark.parametrize("image", ["apache/kafka", "confluentinc/cp-kafka"])
def test_variables_of_another_image_have_no_effect(
    translate: Translate, capsys: pytest.CaptureFixture[str], image: str
) -> None:
    variables = "['KAFKA_CREATE_TOPICS=a:1:1', 'CREATE_TOPICS=b:1:1', KAFKA_CFG_NUM_PARTITIONS=3]"
    found = translate(f"services: {{a: {{image: {image}, environment: {variables}}}}}")
    assert not found.topic
    assert "num.partitions" not in found.set["kafka"]
    assert capsys.readouterr().err.count("has no effect, because this image does not read it") == 3


def test_bitnami_reads_only_its_aliases_of_plain_variables(
    translate: Translate, capsys: pytest.CaptureFixture[str]
) -> None:
    variables = "[KAFKA_NUM_PARTITIONS=3, KAFKA_MAX_MESSAGE_BYTES=5000, KAFKA_LOG_CLEANUP_POLICY=compact]"
    found = translate(f"services: {{a: {{image: bitnami/kafka, environment: {variables}}}}}").set["kafka"]
    assert (found["num.partitions"], found["message.max.bytes"]) == ("3", "5000")
    assert "log.cleanup.policy" not in found
    assert "KAFKA_LOG_CLEANUP_POLICY has no effect, because this image does not read it" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("image", "port", "tick", "longest_session"),
    [
        ("zookeeper", 2181, "30000", "600000"),
        ("bitnami/zookeeper", 2181, "30000", "90000"),
        ("confluentinc/cp-zookeeper", 32181, "200", "4000"),
        ("wurstmeister/zookeeper", 2181, "2000", "40000"),
    ],
)
def test_image_decides_which_variables_configure_zookeeper(
    translate: Translate, image: str, port: int, tick: str, longest_session: str
) -> None:
    variables = {"ZOO_MY_ID": 1, "ZOO_TICK_TIME": 30000, "ZOO_MAX_SESSION_TIMEOUT": 90000}
    variables |= {"ZOOKEEPER_CLIENT_PORT": 32181, "ZOOKEEPER_TICK_TIME": 200}
    service = {"image": image, "ports": ["2181:2181", "32181:32181"], "environment": variables}
    found = translate(yaml.safe_dump({"services": {"a": service}}), "--compose-ignore=ZOO_MAX_SESSION_TIMEOUT")
    assert found.port == {"zookeeper/1": port}
    assert found.set["zookeeper"] == {"tickTime": tick, "maxSessionTimeout": longest_session}


def test_zookeeper_gets_the_properties_of_containers(translate: Translate) -> None:
    text = "services: {a: {image: zookeeper, environment: [JVMFLAGS=-Dznode.container.checkIntervalMs=100]}}"
    assert translate(text).set["zookeeper"]["znode.container.checkIntervalMs"] == "100"


def test_another_node_name_is_reported(translate: Translate, capsys: pytest.CaptureFixture[str]) -> None:
    translate("services: {a: {image: consul, command: agent -dev -node=first}}")
    assert "warning: a: its name is node-1, not first" in capsys.readouterr().err


def test_consul_datacenters_are_not_merged(translate: Translate) -> None:
    found = translate("services: {a: {image: consul}, b: {image: consul, command: agent -dev -datacenter dc2}}")
    assert (found.services, found.set) == ("consul=1", {})


def test_name_without_a_value_in_an_env_file(translate: Translate, file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (file.parent / "r.env").write_text("REDIS_PASSWORD\nREDIS_NO_SUCH_VARIABLE\n")
    monkeypatch.setenv("REDIS_PASSWORD", "x")
    assert translate("services: {a: {image: bitnami/redis, env_file: r.env}}").set == {"redis": {"requirepass": "x"}}


def test_consul_keeps_its_blocked_endpoints(translate: Translate) -> None:
    found = translate(
        """services: {a: {image: consul, command: [agent, -hcl, 'http_config{block_endpoints=["/a"]}']}}"""
    )
    assert found.set == {"consul": {"http_config.block_endpoints": '["/a"]'}}


@pytest.mark.parametrize(("name", "services"), [("kafka-cluster", "kafka=3"), ("zookeeper-ensemble", "zookeeper=3")])
def test_our_own_files(translate: Translate, name: str, services: str) -> None:
    content = yaml.safe_load((ROOT / f"deploy/compose/{name}.yml").read_text())
    for service in content["services"].values():
        del service["build"]
        service["image"] = f"quorate-{name.partition('-')[0]}"
    found = translate(yaml.safe_dump(content))
    assert (found.services, len(found.port)) == (services, 3)


def test_brokers_get_the_settings_of_their_controller(translate: Translate) -> None:
    def node(number: int, role: str, listener: str, **more: int) -> dict[str, object]:
        values = {"NODE_ID": number, "PROCESS_ROLES": role, "LISTENERS": f"{listener}://:9092", **more}
        values |= {"CONTROLLER_QUORUM_VOTERS": "3@c:9092", "CONTROLLER_LISTENER_NAMES": "CONTROLLER"}
        return {"image": "apache/kafka", "environment": {f"KAFKA_{name}": value for name, value in values.items()}}

    nodes = {"a": node(1, "broker", "PLAINTEXT"), "b": node(2, "broker", "PLAINTEXT")}
    nodes["c"] = node(3, "controller", "CONTROLLER", NUM_PARTITIONS=6)
    found = translate(yaml.safe_dump({"services": nodes}))
    assert (found.services, found.set["kafka"]["num.partitions"]) == ("kafka=2", "6")
    nodes = {"a": node(1, "broker", "PLAINTEXT", NUM_PARTITIONS=5), "c": nodes["c"]}
    with pytest.raises(UsageError, match=r"a: num.partitions \(c has another value\)"):
        translate(yaml.safe_dump({"services": nodes}))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "client"),
    [pytest.param(SENTINELS, REDIS_CLIENT, id="redis"), pytest.param(BROKERS, KAFKA_CLIENT, id="kafka")],
)
def test_clients_find_the_files_ports_and_names(file: Path, text: str, client: str) -> None:
    file.write_text(text)
    ports = [str(port) for port in free_ports(3)]
    command = [sys.executable, "-m", "quorate", "run", f"--compose={file}", "--", sys.executable, "-c", client, *ports]
    environment = os.environ | dict(zip(("ONE", "TWO", "ZOO"), ports, strict=True))
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=240)
    assert done.returncode == 0, done.stderr
