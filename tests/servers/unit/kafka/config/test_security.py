"""Tests for the checks of TLS and SASL settings, and for the JAAS file and Java properties of ``KAFKA_OPTS``."""

from pathlib import Path

import pytest

from quorate.common.security.tls_settings import StoreFile, TlsSettings
from quorate.common.settings import IgnoredSettings, from_properties
from quorate.errors import ConfigError
from quorate.servers.kafka.client.login import Login
from quorate.servers.kafka.config import definitions
from quorate.servers.kafka.config.parser import build
from quorate.servers.kafka.config.server import ServerConfig
from quorate.servers.kafka.config.sources import ConfigSources
from quorate.servers.kafka.config.tls import tls_settings

pytestmark = pytest.mark.slow

PACKAGE = "org.apache.kafka.common.security"
PLAIN = f"{PACKAGE}.plain.PlainLoginModule required"
BASE = """\
process.roles=broker
node.id=2
controller.quorum.voters=1@a:9093
controller.listener.names=CONTROLLER
listeners=PLAINTEXT://:9092,SASL-SSL://:9094
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL-SSL:SASL_SSL,CONTROLLER:PLAINTEXT
sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256
ssl.keystore.location=/node.jks
"""
OWN = "listener.name.sasl-ssl"


def read(*lines: str, options: str = "") -> ServerConfig:
    found = from_properties(BASE + "\n".join(lines), "file")
    return build(found, "file", "here", {"KAFKA_OPTS": options}, IgnoredSettings())


def tls(*lines: str, options: str = "") -> TlsSettings:
    return tls_settings(read(*lines, options=options).security, "SASL-SSL", "SASL_SSL")


def jaas_option(folder: Path, text: str) -> str:
    (folder / "jaas.conf").write_text(text)
    return f"-Xmx1g -Djava.security.auth.login.config={folder / 'jaas.conf'}"


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("ssl.enabled.protocols=TLSv1.1", "expected a list with TLSv1.2 or TLSv1.3"),
        (f"{OWN}.ssl.enabled.protocols=TLSv1.2,TLSv2", "expected a list with"),
        ("ssl.cipher.suites=ECDHE-RSA-AES128-GCM-SHA256", "expected Java's names"),
        ("ssl.endpoint.identification.algorithm=none", "expected https or an empty value"),
        ("ssl.keystore.type=", "expected one of JKS, PKCS12 or PEM"),
        ("ssl.keystore.key=secret", "needs ssl.keystore.certificate.chain too"),
        ("ssl.truststore.certificates=secret", "needs ssl.truststore.type=PEM"),
        (f"{OWN}.ssl.truststore.location=", "is empty, expected a trust store"),
        ("ssl.truststore.certificates=", "is empty, expected a trust store"),
        ("ssl.truststore.password=secret", "needs ssl.truststore.location too"),
        (f'{OWN}.plain.sasl.jaas.config={PLAIN} user_a="${{env:secret}}";', "config.providers does not list"),
        ("ssl.trustmanager.algorithm=SPIFFE", "ignoring it would be unsafe"),
        (f"{OWN}.ssl.principal.mapping.rules=RULE:a", "invalid rule"),
        (f"{OWN}.plain.sasl.server.callback.handler.class=com.example.Ldap", "ignoring it would be unsafe"),
        (f"{OWN}.scram-sha-256.sasl.server.callback.handler.class=com.example.Own", "ignoring it would be unsafe"),
        ("sasl.server.callback.handler.class=com.example.Ldap", "ignoring it would be unsafe"),
        (f'{OWN}.plain.sasl.jaas.config={PLAIN} user_a="secret"', "expected one MODULE required"),
        (f"{OWN}.plain.sasl.jaas.config={PLAIN} user_a=a secret;", "expected one MODULE required"),
        (f"{OWN}.sasl.enabled.mechanisms=", "is empty"),
    ],
)
def test_error_names_the_line_and_shows_no_secret(line: str, message: str) -> None:
    with pytest.raises(ConfigError, match=message) as caught:
        read(line)
    assert str(caught.value).startswith(f"file:9: {line.partition('=')[0]}: ")
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("ssl.enabled.protocols=TLSv1.2,TLSv1.1,TLSv1", "TLSv1.1, TLSv1 will not be negotiated"),
        ("ssl.client.auth=required", f"does not apply to the SASL_SSL listener SASL-SSL; set {OWN}.ssl.client.auth"),
        (f"{OWN}.super.users=User:a", "no effect"),
        (f"{OWN}.plain.ssl.keystore.location=/other.jks", "no effect"),
        (f"{OWN}.sasl.mechanism.inter.broker.protocol=PLAIN", "no effect"),
    ],
)
def test_setting_without_its_apparent_effect_is_reported(line: str, message: str) -> None:
    (warning,) = read(line).warnings
    assert warning.startswith("file:9: ")
    assert message in warning


def test_listeners_empty_value_overrides_the_general_one() -> None:
    general = {
        "ssl.endpoint.identification.algorithm": "https",
        "ssl.cipher.suites": "TLS_AES_256_GCM_SHA384",
        "ssl.enabled.protocols": "TLSv1.3",
        "ssl.key.password": "a",
    }
    found = tls(*map("=".join, general.items()), *(f"{OWN}.{name}=" for name in general))
    assert found == tls()._replace(server_names=False)


def test_default_trust_store_is_the_jvms_property_or_else_the_systems() -> None:
    assert tls().system_authorities
    found = tls(options="-Djavax.net.ssl.trustStore=/ca.jks -Djavax.net.ssl.trustStorePassword=a")
    assert (found.trusted, found.system_authorities) == (StoreFile("/ca.jks", "JKS", "a", trusts_own=True), False)


def test_client_authentication_without_a_trust_store_is_reported() -> None:
    (warning,) = read(f"{OWN}.ssl.client.auth=required").warnings
    assert "SASL-SSL has no trust store" in warning


def test_describe_configs_gets_the_security_settings_but_no_password() -> None:
    sources = ConfigSources(read("ssl.client.auth=required", "ssl.key.password=secret"), {}, {})
    values = {name: sources.value(name) for name in sources.names()}
    assert (values["ssl.client.auth"], values["sasl.enabled.mechanisms"]) == ("required", "PLAIN,SCRAM-SHA-256")
    assert "secret" not in values.values()


@pytest.mark.parametrize("line", ["super.users=User:root", "allow.everyone.if.no.acl.found=true"])
def test_describe_configs_lists_a_setting_of_the_authorizer_without_its_value(line: str) -> None:
    name = line.partition("=")[0]
    assert name not in ConfigSources(read(), {}, {}).names()
    sources = ConfigSources(read(line), {}, {})
    assert name in sources.names()
    assert sources.synonyms(name) == [(name, None, definitions.FILE_SOURCE)]


def test_other_security_properties_are_reported_or_refused() -> None:
    config = read(options="-Djdk.tls.namedGroups=secret -Dfile.encoding=UTF-8 -javaagent:/jmx.jar")
    assert config.warnings == ["KAFKA_OPTS: jdk.tls.namedGroups: is a Java property that has no effect here"]
    with pytest.raises(ConfigError, match=r"^KAFKA_OPTS: com\.sun\.net\.ssl\.checkRevocation: .* would be accepted"):
        read(options="-Dcom.sun.net.ssl.checkRevocation=true")


def test_each_mechanism_uses_its_own_modules_of_the_jaas_file(tmp_path: Path) -> None:
    text = f"""
        KafkaServer {{ {PLAIN} user_general="g"; }};
        sasl-ssl.KafkaServer {{
            {PLAIN} username="plain" password="p" user_a="first";
            {PLAIN} user_a="second" user_b="b";
            {PACKAGE}.scram.ScramLoginModule required username="scram" password="s" user_c="c";
        }};
    """
    lines = "inter.broker.listener.name=SASL-SSL", "sasl.mechanism.inter.broker.protocol=SCRAM-SHA-256"
    config = read(*lines, f'sasl.jaas.config={PLAIN} user_d="d";', options=jaas_option(tmp_path, text))
    assert config.security.users("SASL-SSL") == {"a": "first", "b": "b"}
    assert config.logins() == (Login("SCRAM-SHA-256", "scram", "s"), None)
    assert "file:11: sasl.jaas.config: the JAAS file takes precedence" in config.warnings[0]


def test_unusable_jaas_file_is_an_error(tmp_path: Path) -> None:
    with pytest.raises(
        ConfigError, match=r"^KAFKA_OPTS: java\.security\.auth\.login\.config: /none: cannot be read: no such file"
    ):
        read(options="-Djava.security.auth.login.config=/none")
    with pytest.raises(ConfigError, match=r"jaas\.conf:2: "):
        read(options=jaas_option(tmp_path, f"KafkaServer {{\n {PLAIN} user_a }};"))


def test_describe_configs_lists_one_listeners_settings_and_hides_passwords() -> None:
    login = f"{OWN}.plain.sasl.jaas.config"
    config = read(f"{OWN}.ssl.client.auth=none", f'{login}={PLAIN} user_a="secret";', "ssl.key.password=secret")
    sources = ConfigSources(config, {}, {})
    assert sources.value(f"{OWN}.ssl.client.auth") == "none"
    assert definitions.described_key(f"{OWN}.ssl.client.auth") is definitions.broker()["ssl.client.auth"]
    for name in (login, "ssl.key.password"):
        assert sources.synonyms(name) == [(name, None, definitions.FILE_SOURCE)]


def test_describe_configs_reports_the_files_value_where_a_dynamic_one_has_no_effect() -> None:
    dynamic = {"ssl.client.auth": "required", "ssl.keystore.location": "/other.jks", "max.connections": "5"}
    sources = ConfigSources(read(), dynamic, {})
    assert [sources.value(name) for name in dynamic] == ["none", "/node.jks", "5"]
