"""The parsers agree with the parts of docs/reference/settings.md that no table in the code provides.

Those are Eureka's properties, some of the images' variables, and the defaults that a description states. A default is
right if writing it down changes nothing.
"""

import inspect
import re
from collections.abc import Iterator, Mapping
from dataclasses import replace

import pytest
from scripts import settings_reference

from quorate.common.settings import JAVA_OPTIONS, IgnoredSettings
from quorate.servers.eureka import config as eureka
from quorate.servers.eureka.spring import Properties
from quorate.servers.kafka.config import bitnami, script_variables, variables
from quorate.servers.kafka.config import parser as kafka
from quorate.servers.kafka.config.supported import SUPPORTED_SETTINGS
from quorate.servers.zookeeper.config import environment, sasl, tls
from quorate.servers.zookeeper.config import parser as zookeeper
from quorate.servers.zookeeper.config.member_config import MemberConfig

PAGE = settings_reference.PAGE.read_text(encoding="utf-8")


def section(title: str) -> str:
    return PAGE.partition(f"# {title}\n")[2].partition("\n#")[0]


def rows(text: str) -> Iterator[tuple[str, str]]:
    """Yield each name in the first column of a table, with its default if that is a literal value."""
    for names, default in re.findall(r"^\| (`.*?) \|(?: `([^`]+)` \|)?", text, re.MULTILINE):
        yield from ((name, default) for name in re.findall(r"`([^`]+)`", names))


def defaults(text: str) -> dict[str, str]:
    found = {name: default for name, default in rows(text) if default}
    assert found
    return found


def lines(settings: Mapping[str, str]) -> str:
    return "".join(f"{key}={value}\n" for key, value in settings.items())


# ---- ZooKeeper

JAAS = "".join(
    f'{name} {{ org.apache.zookeeper.server.auth.DigestLoginModule required user_{name}="x" username="{name}" '
    'password="x"; };\n'
    for name in ("Server", "QuorumServer", "QuorumLearner")
)
SECURE_MEMBER = {
    "dataDir": "/data",
    "initLimit": "5",
    "syncLimit": "2",
    "secureClientPort": "2281",
    sasl.FILE: "/jaas",
    **{f"server.{number}": f"host{number}:2888:3888" for number in (1, 2, 3)},
    **{f"{side}{store}Store.location": "/a.pem" for side in (tls.CLIENTS, tls.MEMBERS) for store in ("key", "trust")},
    "sslQuorum": "true",
    sasl.ENABLED: "true",
    "quorum.auth.learnerRequireSasl": "true",
    "metricsProvider.className": zookeeper.PROMETHEUS_PROVIDER,
}


def member(settings: Mapping[str, str]) -> MemberConfig:
    files = {"/data/myid": b"1", "/jaas": JAAS.encode()}
    config = zookeeper.parse(lines(settings).encode(), "zoo.cfg", files.__getitem__, files.__contains__)
    return replace(config, warnings=[])


def test_zookeepers_defaults() -> None:
    for key, default in defaults(section("Supported ZooKeeper settings")).items():
        removed = {key, "quorum.auth.learnerRequireSasl"} if key == sasl.ENABLED else {key}
        others = {name: value for name, value in SECURE_MEMBER.items() if name not in removed}
        assert member({**others, key: default}) == member(others), key


def test_zookeepers_variables_are_those_that_the_parser_reads(monkeypatch: pytest.MonkeyPatch) -> None:
    read = set[str]()
    get = environment._Variables.get

    def record(self: environment._Variables, name: str, default: str = "") -> str:
        read.add(name)
        return get(self, name, default)

    monkeypatch.setattr(environment._Variables, "get", record)
    for selector in ("ZOO_MY_ID", "ZOO_SERVER_ID", "ZOOKEEPER_CLIENT_PORT", "ZOOKEEPER_SECURE_CLIENT_PORT"):
        environ = {selector: "1", "ZOO_CONF_DIR": "/conf"}
        if selector == "ZOO_SERVER_ID":
            environ["ZOO_TLS_CLIENT_ENABLE"] = "yes"
        environment.read_settings(environ, lambda path: b"", lambda path: False, IgnoredSettings())
    named = set(re.findall(r"`([A-Z][A-Z0-9_]+)`", section("ZooKeeper's variables")))
    assert named | set(JAVA_OPTIONS) == read


# ---- Kafka

VARIABLE = "((?:[A-Z0-9]+_)+[A-Z0-9]+|HOSTNAME|PORT)"
NO_FILES = bitnami.ImageFiles(lambda path: False, lambda path: "")


def test_the_default_of_kafkas_validation() -> None:
    def trusts_headers(*overrides: str) -> bool:
        settings = variables.read({}, kafka.overrides(overrides), IgnoredSettings(), files=NO_FILES).settings
        return kafka.build(settings, "server.properties", "localhost", {}, IgnoredSettings()).trust_batch_headers

    default = defaults(section("Quorate's own Kafka settings"))[kafka.VALIDATION]
    assert trusts_headers(f"{kafka.VALIDATION}={default}") == trusts_headers()


def test_kafkas_variables_are_those_in_the_source() -> None:
    """The images' parsers read variables in many places, so this looks for their names."""
    source = "".join(map(inspect.getsource, (variables, script_variables, bitnami)))
    in_source = set(re.findall(rf"""["']{VARIABLE}["']""", source))
    in_source -= {"INTER_BROKER", "CLIENT_PASSWORDS", "INTER_BROKER_PASSWORD", "CONTROLLER_PASSWORD"}  # parts of names
    text = section("Kafka's variables") + section("Bitnami's Kafka variables")
    named = set(re.findall(f"`{VARIABLE}`", text))
    differences = {name for name in named ^ in_source if variables._key(name) not in SUPPORTED_SETTINGS}
    assert differences == {"KAFKA_NODE_ID_COMMAND"}  # an example of a pattern
    assert f"`{variables.DEFAULT_CLUSTER_ID}`" in text


def test_bitnamis_defaults() -> None:
    secure = {
        "KAFKA_CFG_PROCESS_ROLES": "broker,controller",
        "KAFKA_CFG_LISTENERS": "INNER://:9092,CONTROLLER://:9093,SSL://:9094",
        "KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP": "INNER:SASL_SSL,CONTROLLER:SASL_SSL,SSL:SSL",
        "KAFKA_CFG_INTER_BROKER_LISTENER_NAME": "INNER",
        "KAFKA_CFG_CONTROLLER_LISTENER_NAMES": "CONTROLLER",
        "KAFKA_CFG_SASL_MECHANISM_CONTROLLER_PROTOCOL": "PLAIN",
        "KAFKA_INTER_BROKER_PASSWORD": "one",
        "KAFKA_CONTROLLER_PASSWORD": "two",
    }
    files = NO_FILES._replace(is_file=lambda path: "/certs/" in path)
    expected = variables.read(secure, [], IgnoredSettings(), files=files).settings
    for name, default in defaults(section("Bitnami's Kafka variables").partition("| Same as |")[0]).items():
        assert variables.read({**secure, name: default}, [], IgnoredSettings(), files=files).settings == expected, name


# ---- Eureka

EUREKA = section("Eureka").partition("<!--")[0].replace(".REGION", ".us-east-1")
ALL_FEATURES = {
    "eureka.client.service-url.defaultZone": "http://one:8761/eureka/",
    "eureka.server.use-read-only-response-cache": "true",
    "security.user.password": "secret",
    "server.ssl.certificate": "server.pem",
    "eureka.client.tls.enabled": "true",
    **{f"{side}.{store}-store": "a.p12" for side in ("server.ssl", "eureka.client.tls") for store in ("key", "trust")},
}
"""With these properties, the server reads all others."""


def eureka_server(settings: Mapping[str, str]) -> eureka.EurekaConfig:
    path = "/application.properties"
    config = eureka.build(Properties([path], {path: lines(settings)}.get, [], {}), str)
    return config._replace(effective=[], warnings=[])


def test_eurekas_properties_are_those_that_the_parser_reads(monkeypatch: pytest.MonkeyPatch) -> None:
    read = set[str]()
    get = eureka._Values.get

    def record(self: eureka._Values, key: str) -> object:
        read.add(key)
        return get(self, key)

    monkeypatch.setattr(eureka._Values, "get", record)
    eureka_server(ALL_FEATURES)
    assert dict(rows(EUREKA)).keys() == read - {"server.ssl.bundle"}  # It is refused.


def test_eurekas_defaults() -> None:
    for key, default in defaults(EUREKA).items():
        others = {name: value for name, value in ALL_FEATURES.items() if name != key}
        assert eureka_server({**others, key: default}) == eureka_server(others), key
