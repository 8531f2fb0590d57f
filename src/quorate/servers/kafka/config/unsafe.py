"""The settings that a node refuses, because ignoring them would weaken security or durability.

Every other setting that Quorate does not know or does not implement only causes a warning.
"""

import re
from collections.abc import Collection, Iterable

from quorate.common.settings import Setting, closest
from quorate.servers.kafka.config import definitions, security
from quorate.servers.kafka.config.static_settings import StaticSettings

_SIMILARITY = 0.88
"""The similarity at which a key counts as a misspelling. It allows about one wrong letter in nine."""

GUARDED = frozenset(
    (
        "authorizer.class.name",
        "connections.max.reauth.ms",
        "default.replication.factor",
        "delete.topic.enable",
        "inter.broker.listener.name",
        "listener.security.protocol.map",
        "listeners",
        "log.cleanup.policy",
        "log.dir",
        "log.dirs",
        "log.flush.interval.messages",
        "log.flush.interval.ms",
        "log.retention.hours",
        "log.retention.minutes",
        "log.retention.ms",
        "metadata.log.dir",
        "min.insync.replicas",
        "sasl.oauthbearer.expected.audience",
        "sasl.oauthbearer.expected.issuer",
        "sasl.oauthbearer.jwks.endpoint.url",
        "sasl.server.callback.handler.class",
        "security.inter.broker.protocol",
        "ssl.cipher.suites",
        "ssl.client.auth",
        "ssl.enabled.protocols",
        "ssl.principal.mapping.rules",
        "ssl.truststore.certificates",
        "ssl.truststore.location",
    )
)
"""The settings that are checked for misspellings, because their default is less safe than the values that users set."""

PLUGINS = {
    "alter.config.policy.class.name": "any client could make the changes that the policy forbids",
    "create.topic.policy.class.name": "any client could create the topics that the policy forbids",
    "principal.builder.class": "ACLs would apply to other principals than intended",
    "ssl.engine.factory.class": "TLS would not use the keys and the checks of that class",
}
"""The settings that name a Java class, each with the result of ignoring it."""
_IMPLICIT_CLASSES = {"ssl.engine.factory.class": "org.apache.kafka.common.security.ssl.DefaultSslEngineFactory"}
"""The classes that Kafka uses for the settings whose default is null."""

_TIERED_STORAGE, _MIGRATION = "remote.log.storage.system.enable", "zookeeper.metadata.migration.enable"
FEATURES = {
    _TIERED_STORAGE: "tiered storage is not supported, and records in remote storage would be missing",
    _MIGRATION: "finish the migration from ZooKeeper with Apache Kafka 3.9, and then remove this setting",
}
"""The settings that must not be ``true``, each with its error message."""


def check_misspelling(settings: StaticSettings, setting: Setting, prefix: str = "") -> None:
    """Raise ConfigError if an unknown key is a misspelling of a guarded setting that is not set.

    ``prefix`` is the start of the key that selects a listener and a SASL mechanism.
    """
    key = setting.key.removeprefix(prefix)
    if key in definitions.topic():
        return
    known = {_letters(name): name for name in definitions.broker()}
    meant = known.get(closest(_letters(key), known, _SIMILARITY) or "", "")
    same = ("log.dir", "log.dirs") if meant in ("log.dir", "log.dirs") else (prefix + meant,)
    if meant in GUARDED and not any(name in settings for name in same) and not _is_default(settings, meant, setting):
        raise setting.error(f"unknown setting, and ignoring it would be unsafe; did you mean {prefix}{meant}?")


def check_listener_name(settings: StaticSettings, setting: Setting, listeners: Iterable[str]) -> None:
    """Raise ConfigError if a guarded setting has a misspelled listener name, unless the correct key is also set."""
    for meant in GUARDED:
        if setting.key.endswith(f".{meant}") and not _is_default(settings, meant, setting):
            written = setting.key.removeprefix("listener.name.").removesuffix(f".{meant}")
            names = {_letters(name): name.lower() for name in listeners}
            name = names.get(closest(_letters(written), names, 0.8) or "")
            if name is not None and f"listener.name.{name}.{meant}" not in settings:
                raise setting.error(
                    "there is no such listener, and ignoring the setting would be unsafe; "
                    f"did you mean listener.name.{name}.{meant}?"
                )


def _is_default(settings: StaticSettings, meant: str, setting: Setting) -> bool:
    """Return whether the misspelled ``setting`` has the value that the setting ``meant`` already has."""
    return setting.value == (settings.text(meant) if meant in settings else definitions.broker()[meant].default_text)


def _letters(key: str) -> str:
    return re.sub(r"[^a-z0-9]", "", key.lower())


def check_value(settings: StaticSettings, key: str, name: str, roles: Collection[str]) -> None:
    """Raise ConfigError if ``key`` turns on a feature that Quorate lacks and cannot safely ignore.

    ``name`` is ``key`` without the prefix for a listener.
    """
    value = settings.text(key)
    shown = settings.shown(key, value)
    # As in Kafka, only controllers apply the policies.
    applies = "controller" in roles or ".policy." not in name
    if name in PLUGINS and applies and value != _IMPLICIT_CLASSES.get(name, definitions.broker()[name].default):
        raise settings.error(key, f"Quorate cannot load the Java class {shown}, and without it {PLUGINS[name]}")
    if key == "authorizer.class.name" and value not in ("", security.AUTHORIZER):
        raise settings.error(key, f"{shown} is not supported, expected {security.AUTHORIZER}")
    if key in FEATURES and value.lower() == "true" and (key == _MIGRATION or "broker" in roles):
        raise settings.error(key, FEATURES[key])
