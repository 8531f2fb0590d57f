"""The configuration of ``quorate eureka``, from Spring Boot's files, variables and arguments."""

from collections.abc import Mapping, Sequence

import pytest

from quorate.common.time_units import SECOND
from quorate.errors import ConfigError
from quorate.servers.eureka.config import EurekaConfig, build, require_all_sources
from quorate.servers.eureka.settings import EurekaSettings, Peer
from quorate.servers.eureka.spring import Properties

PEERS = """\
spring.application.name: @project.artifactId@
eureka:
  client:
    serviceUrl:
      defaultZone: ${ZONE:http://peer1:${PORT:8761}/eureka/,http://me:secret@peer2:8762/eureka}
---
spring.config.activate.on-profile: peer1
eureka.instance.hostname: peer1
---
spring:
  profiles: peer2 & !cloud
server.port: 8762
eureka.instance.hostname: peer2
"""
FIRST, SECOND_PEER = Peer("peer1", 8761, "/eureka/"), Peer("peer2", 8762, "/eureka/", "Basic bWU6c2VjcmV0")


def load(
    text: str, arguments: Sequence[str] = (), variables: Mapping[str, str] = {}, others: Mapping[str, str] = {}
) -> EurekaConfig:
    files = {"application.yml": text, **others}
    return build(Properties(["application.yml"], files.get, arguments, variables), str)


def test_profile_selects_the_port_and_the_other_servers() -> None:
    first, second = (
        load(PEERS, ["--spring.profiles.active=peer1"]),
        load(PEERS, [], {"SPRING_PROFILES_ACTIVE": "peer2"}),
    )
    assert (first.port, first.peers, first.warnings) == (8761, [SECOND_PEER], [])
    assert (second.port, second.peers) == (8762, [FIRST])
    assert load(PEERS, ["--spring.profiles.active=peer2,cloud"]).port == 8761


@pytest.mark.parametrize(
    ("text", "variables"),
    [
        ("security.user.password: secret\t# Spring Boot 1", {}),
        ("spring.profiles: {active: prod, group: {prod: [prod, secure]}}", {}),
        ("", {"SPRING_CONFIG_LOCATION": "optional:file:application-secure.yml"}),
        ("", {"SPRING_CONFIG_ADDITIONAL_LOCATION": "classpath:/mounted/"}),
    ],
)
def test_password_is_found_wherever_spring_finds_it(text: str, variables: dict[str, str]) -> None:
    others = dict.fromkeys(
        ("application-secure.yml", "mounted/application.yml"), "spring.security.user.password: secret"
    )
    assert load(text, [], variables, others).login == ("user", "secret")


def test_server_may_name_itself_with_the_placeholder_of_spring_cloud() -> None:
    assert load("eureka.client.service-url.defaultZone: http://${spring.cloud.client.ip-address}:8761/").peers == []


def test_each_source_overrides_the_weaker_ones() -> None:
    text = "server.port: 1\nspring.profiles.active: dev"
    others = {"application-dev.properties": "server.port=2\n#---\nspring.config.activate.on-profile=x\nserver.port=9"}
    variables: dict[str, str] = {}
    assert (load(text).port, load(text, others=others).port) == (1, 2)
    for port, (name, value) in enumerate(
        [
            ("SERVER_PORT", "3"),
            ("JAVA_TOOL_OPTIONS", "-Xmx1g -Dserver.port=4"),
            ("SPRING_APPLICATION_JSON", '{"server": {"port": 5}}'),
        ],
        3,
    ):
        variables[name] = value
        assert load(text, [], variables, others).port == port
    assert load(text, ["--server.port=6"], variables, others).port == 6


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", EurekaSettings(0, 60 * SECOND, True, 0.85, 30 * SECOND, True)),
        ("quorate.safeguards: false", EurekaSettings(cache_interval=SECOND)),
        ("eureka.server.use-read-only-response-cache: true", EurekaSettings(cache_interval=30 * SECOND)),
        (
            "eureka.server: {enableSelfPreservation: no, renewal-percent-threshold: 0.5}",
            EurekaSettings(self_preservation=False, renewal_threshold=0.5),
        ),
        (
            "eureka.server: {eviction-interval-timer-in-ms: 2000, expected-client-renewal-interval-seconds: 5}",
            EurekaSettings(eviction_interval=2 * SECOND, expected_renewal_interval=5 * SECOND),
        ),
        ("eureka.client.fetch-registry: false", EurekaSettings(fetches_registry=False)),
    ],
)
def test_properties_select_the_settings(text: str, expected: EurekaSettings) -> None:
    assert load(text).settings == expected


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", ("UNKNOWN", "10.0.0.1:8761", "10.0.0.1")),
        ("spring.application.name: hub\neureka.instance.hostname: peer1", ("HUB", "10.0.0.1:hub:8761", "peer1")),
        ("eureka.instance: {appname: a, instance-id: i, hostname: h, prefer-ip-address: true}", ("A", "i", "10.0.0.1")),
        ("eureka.instance.instance-id: ${random.value}", ("UNKNOWN", "10.0.0.1:8761", "10.0.0.1")),
        ("eureka.client.register-with-eureka: false", None),
        ("server.port: 8762", None),
    ],
)
def test_properties_describe_the_servers_own_instance(text: str, expected: tuple[str, str, str] | None) -> None:
    own = load(text).own_instance
    fields = None if own is None else own.fields("10.0.0.1", 8761, "", secure=False)
    assert (fields and (fields["app"], fields["instanceId"], fields["hostName"])) == expected


def test_setting_without_effect_gets_a_warning() -> None:
    text = "eureka:\n  client.register-with-eureka: false\n  server.peer-node-read-timeout-ms: 1"
    assert load(text, [], {"EUREKA_SERVER_TYPO": "1", "HOME": "/"}).warnings == [
        "application.yml:3: eureka.server.peer-node-read-timeout-ms: no effect",
        "EUREKA_SERVER_TYPO: EUREKA_SERVER_TYPO: no effect",
    ]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("server.port: x", "1: server.port: expected a number from 1 to 65535, found 'x'"),
        ("server.port: ${PORT}", r"\$\{PORT\} has no value"),
        ("server.port: ${server.port}", "refers to itself"),
        ("a: [", "invalid YAML"),
        ("a: &a {b: *a}", "contains itself"),
        ("text", "expected keys with values"),
        ("eureka.client.service-url.defaultZone: me:secret@host", "expected URLs such as"),
        ("spring.security.user.name: me", "needs spring.security.user.password"),
        ("spring.security.user.password: '{bcrypt}secret'", "an encoded password is not supported"),
        ("spring.security.oauth2.resourceserver.jwt.issuer-uri: x", "is not supported"),
        ("server.ssl.bundle: web", "is not supported"),
        ("server.ssl.enabled: true", "needs server.ssl.key-store"),
    ],
)
def test_invalid_or_unsafe_setting_is_refused(text: str, message: str) -> None:
    with pytest.raises(ConfigError, match=message) as error:
        load(text)
    assert "secret" not in str(error.value)


LOGIN = "spring.security.user.password"


@pytest.mark.parametrize(
    ("text", "files"),
    [
        (f"spring.config.import: a.yml\n{LOGIN}: overridden", {"a.yml": f"{LOGIN}: secret"}),
        ("spring.config.import: [a.yml, classpath:b.yml]", {"a.yml": f"{LOGIN}: no", "b.yml": f"{LOGIN}: secret"}),
        (f"spring.config.import: optional:file:.env[.properties]\n{LOGIN}: ${{KEY}}", {".env": "KEY=secret"}),
        ("spring.config.import: optional:missing.yml,c/", {"c/application.properties": f"{LOGIN}=secret"}),
        (
            "spring.config.import: c/a.yml",
            {"c/a.yml": "spring.config.import: b.yml", "c/b.yml": f"spring.config.import: ./a.yml\n{LOGIN}: secret"},
        ),
        ("spring.config.import: a.yml", {"a.yml": "spring.profiles.active: p", "a-p.yml": f"{LOGIN}: secret"}),
        (
            "spring.profiles.active: p\n---\nspring.profiles: other\nspring.config.import: 'vault:'",
            {"application-p.yml": "name: a\nspring.config.import: ${name}.yml", "a.yml": f"{LOGIN}: secret"},
        ),
    ],
    ids=["over its importer", "list", "extension", "folder", "relative and circular", "profile", "by a profile"],
)
def test_an_imported_password_applies(text: str, files: Mapping[str, str]) -> None:
    config = load(text, others=files)
    assert config.login == ("user", "secret")
    assert not [warning for warning in config.warnings if "import" in warning]


def test_a_variable_imports_a_file() -> None:
    assert load("", [], {"SPRING_CONFIG_IMPORT": "a.yml"}, {"a.yml": f"{LOGIN}: secret"}).login == ("user", "secret")


@pytest.mark.parametrize(
    "argument",
    [
        "spring.config.import=optional:configserver:http://config:8888",
        "spring.config.import=configserver:${UNSET}",
        "spring.config.import=configtree:/run/secrets/",
        "spring.config.import=optional:file:config/*/",
        "spring.config.import=missing.yml",
        "spring.config.location=missing.yml",
        "spring.config.additional-location=missing.yml",
        "spring.config.name=eureka",
        "spring.cloud.config.uri=http://config:8888",
    ],
)
def test_a_source_that_cannot_be_read_is_accepted_only_on_loopback(argument: str) -> None:
    key, properties = (
        argument.partition("=")[0],
        Properties(["application.yml"], lambda path: None, [f"--{argument}"], {}),
    )
    (warning,) = build(properties, str).warnings
    assert key in warning
    require_all_sources(properties, "127.0.0.1")
    with pytest.raises(ConfigError, match=f"{key}: .* may include a password"):
        require_all_sources(properties, "")


def test_a_disabled_config_server_is_not_a_source() -> None:
    arguments = ["--spring.config.import=configserver:", "--spring.cloud.config.enabled=false"]
    assert Properties(["application.yml"], lambda path: None, arguments, {}).unread == []


def test_a_file_outside_the_jar_overrides_a_packaged_profile() -> None:
    files = {"/jar/application-a.yml": "one: jar\ntwo: jar\n", "/config/application.yml": "one: outside\n"}
    paths = ["/jar/application.yml", "/config/application.yml"]
    found = Properties(paths, files.get, ["--spring.profiles.active=a"], {})
    assert [setting and setting.value for setting in map(found.get, ("one", "two"))] == ["outside", "jar"]
