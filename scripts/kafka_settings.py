"""Kafka's section of docs/reference/settings.md, from the tables that the warnings use, in ``servers.kafka.config``."""

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping

from scripts.reference_tables import code, descriptions, row, setting

from quorate.servers.kafka.apis.admin import config_descriptions
from quorate.servers.kafka.apis.admin.config_descriptions import DESCRIPTIONS, describe
from quorate.servers.kafka.config import definitions, parser, security, server, unsafe
from quorate.servers.kafka.config.definitions import ConfigKey
from quorate.servers.kafka.config.dynamic import needs_restart
from quorate.servers.kafka.config.groups import group
from quorate.servers.kafka.config.supported import NO_EFFECT, SUPPORTED_SETTINGS, has_effect, why_no_effect

NOTES = descriptions(config_descriptions)
"""Differences from Kafka and other remarks on supported settings, in Markdown."""

_UNLIMITED = ("2147483647", "9223372036854775807")
_LITERAL = re.compile(r"'\w+'|__\w+|\w+(?:[.=@:]/*\w+)+")
_REFUSED = {
    **{
        name: ("any class that is not the setting's default", f"if ignored, {result}")
        for name, result in unsafe.PLUGINS.items()
    },
    **{name: ("`true`", why) for name, why in unsafe.FEATURES.items()},
    "authorizer.class.name": ("any but `StandardAuthorizer`", "if ignored, every client would have full access"),
    "sasl.oauthbearer.jwt.validator.class": (
        "any but Kafka's own",
        "if ignored, tokens would skip that class's checks",
    ),
    "sasl.server.callback.handler.class": ("any but Kafka's own", "if ignored, logins would skip that class's checks"),
    "ssl.trustmanager.algorithm": (
        "any but `PKIX` and `SunX509`",
        "if ignored, certificates would skip that algorithm's checks",
    ),
}


def broker_settings() -> set[str]:
    """Return the names of the supported settings of ``server.properties``."""
    names = (*definitions.broker(), *security.PREFIXES)
    return {
        *SUPPORTED_SETTINGS,
        *(name for name in names if name.startswith(security.PREFIXES) and security.is_supported(name)),
    }


def supported() -> set[str]:
    """Return the names of the supported broker, topic and group settings."""
    return broker_settings() | {
        key.name for key in (*definitions.topic().values(), *group().values()) if has_effect(key)
    }


def without_effect() -> dict[str | None, list[str]]:
    """Return the settings that are neither supported nor refused, by reason. An unknown reason is None."""
    found = defaultdict[str | None, list[str]](list)
    for name in sorted({*definitions.broker(), *definitions.topic(), *group()} - supported() - _REFUSED.keys()):
        found[why_no_effect(name)].append(name)
    return found


def _header(title: str, text: str, *columns: str) -> Iterator[str]:
    yield from ("", f"### {title}", "", text, "", row(*columns), row(*["---"] * len(columns)))


def _default(key: ConfigKey | None) -> str:
    text = None if key is None else key.default_text
    return "unlimited" if text in _UNLIMITED else code(*text.split(",")) if text else ""


def _description(name: str, text: str) -> str:
    """Return the text of DescribeConfigs and the note, with names and values as code."""
    text = _LITERAL.sub(lambda found: code(found[0].strip("'")), text)
    return f"{text} {NOTES.get(name, '')}".strip()


def _overrides(title: str, text: str, keys: Mapping[str, ConfigKey]) -> Iterator[str]:
    yield from _header(title, text, "Setting", "Default", "Broker setting", "Description")
    for key in filter(has_effect, keys.values()):
        name = key.synonyms[0][0] if key.synonyms else key.name
        yield row(code(key.name), _default(key), code(*dict(key.synonyms)), _description(name, describe(key)))


def _own() -> Iterator[str]:
    text = "Apache Kafka ignores these settings, so both can start from the same file."
    yield from _header("Quorate's own Kafka settings", text, "Setting", "Default", "Description")
    texts = descriptions(parser) | descriptions(server)
    numbers = {name: default for name, (default, _) in server.QUORATE_NUMERIC_SETTINGS.items()}
    defaults = server.QUORATE_SWITCHES | numbers
    yield from (row(*setting(name, texts[name], defaults.get(name))) for name in parser._QUORATE_SETTINGS)


def lines() -> Iterator[str]:
    """Yield the lines of the section."""
    yield from _own()
    text = (
        "These settings of Apache Kafka 4.4 are supported, and the defaults are Kafka's. A *dynamic* setting can be\n"
        "changed with `kafka-configs` while the broker runs."
    )
    yield from _header("Broker and controller settings", text, "Setting", "Default", "Dynamic", "Description")
    for name in sorted(broker_settings()):
        key = definitions.broker().get(name)
        dynamic = key is not None and key.update and not needs_restart(name)
        yield row(code(name), _default(key), "yes" if dynamic else "", _description(name, DESCRIPTIONS[name]))
    text = "These settings are supported and dynamic. The broker setting supplies the default."
    yield from _overrides("Topic settings", text, definitions.topic())
    yield from _overrides("Group settings", text, group())
    text = "These broker, topic and group settings are accepted. A value other than the default causes a warning."
    yield from _header("Kafka settings without effect", text, "Reason", "Settings")
    found = without_effect()
    for why in NO_EFFECT:
        yield row(why, code(*found[why]))
    text = (
        "A node does not start with these settings, because ignoring them would be unsafe. The two policy settings\n"
        "have no default, so a controller refuses every class for them."
    )
    yield from _header("Refused Kafka settings", text, "Setting", "Refused value", "Reason")
    for name, cells in sorted(_REFUSED.items()):
        yield row(code(name), *cells)
    yield ""
    yield "An unknown key is refused if it is a misspelling of one of these settings, and that setting is not set:"
    yield code(*sorted(unsafe.GUARDED)) + "."
    yield "A security setting for a misspelled listener is refused too, because the less safe default would apply."
