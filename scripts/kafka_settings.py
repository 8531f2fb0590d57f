"""Kafka's section of docs/reference/settings.md, from the tables that the warnings use, in ``servers.kafka.config``."""

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping

from quorate.servers.kafka.apis.admin.config_descriptions import DESCRIPTIONS, describe
from quorate.servers.kafka.config import definitions, security, unsafe
from quorate.servers.kafka.config.definitions import ConfigKey
from quorate.servers.kafka.config.dynamic import needs_restart
from quorate.servers.kafka.config.groups import group
from quorate.servers.kafka.config.supported import NO_EFFECT, SUPPORTED_SETTINGS, has_effect, why_no_effect

NOTES = {
    "broker.session.timeout.ms": (
        "With the default value, a silent broker that is also a controller is fenced after 3 s. "
        "See [broker failures](../servers/kafka.md#when-a-broker-dies)."
    ),
    "connections.max.reauth.ms": (
        "It can also be set per listener and mechanism. See [SASL](../servers/kafka.md#tls-sasl-and-acls)."
    ),
    "ssl.cipher.suites": "TLS 1.3 is offered if `TLS_AES_256_GCM_SHA384` is listed.",
    "ssl.client.auth": "As in Kafka, `SASL_SSL` listeners use only their own `listener.name.NAME.ssl.client.auth`.",
    "compression.type": "See [Capacity](../servers/kafka.md#capacity).",
    "compression.zstd.level": "Levels above 19 act as 19, which bounds the compressor's memory.",
    "controller.quorum.bootstrap.servers": (
        "You can use this setting alone on a broker, in a cluster with one controller, or if Kafka formatted the "
        "directories with `--standalone` or `--initial-controllers`. Otherwise, list the controllers in "
        "`controller.quorum.voters`."
    ),
    "controller.quorum.election.timeout.ms": (
        "Quorate's default is 500. The value rarely matters; "
        "see [broker failures](../servers/kafka.md#when-a-broker-dies)."
    ),
    "flush.ms": "Each partition has its own timer. Kafka checks only every `log.flush.scheduler.interval.ms`.",
    "group.consumer.assignment.interval.ms": (
        "A new coordinator does not wait for the rest of the interval. Set 0 in tests that start several consumers at "
        "once."
    ),
    "log.cleaner.dedupe.buffer.size": (
        "The default holds 5 million keys. The cleaner compares keys by a seeded 128-bit XXH3 hash, and a collision "
        "would delete the older record. XXH3 is not cryptographic, so if untrusted users choose the keys, use the "
        "SHA-256 digest of each key as the record key."
    ),
    "log.flush.scheduler.interval.ms": "It has no other effect.",
    "max.connections": "Quorate closes a connection above the limit, whereas Kafka leaves it in the accept queue.",
    "metadata.log.max.record.bytes.between.snapshots": (
        "Quorate's default is 8 MiB. A snapshot is also taken after 50,000 entries, or when the log has more than "
        "three segments."
    ),
    "metadata.log.segment.bytes": "Quorate's default is 8 MiB.",
    "min.insync.replicas": (
        "The [cluster's default](../servers/kafka.md#durability) is read only once, from the first active controller's "
        "`server.properties`."
    ),
    "node.id": "At most 65534 on a controller.",
    "offsets.topic.compression.codec": "Batches above 8 MiB are not compressed.",
    "queued.max.request.bytes": (
        "The limit is at least `socket.request.max.bytes`. -1 means 512 MiB. Above the limit, Quorate closes a "
        "connection, whereas Kafka stops reading."
    ),
    "segment.index.bytes": "The size is checked every 256 batches, so an index may exceed the limit by 256 entries.",
    "socket.listen.backlog.size": "Quorate treats Kafka's default of 50 as 4096.",
    **dict.fromkeys(
        ("replica.socket.receive.buffer.bytes", "socket.receive.buffer.bytes", "socket.send.buffer.bytes"),
        "With the default value, the kernel sizes the buffer.",
    ),
    "unclean.leader.election.enable": "As in Kafka, topics take their default from the controller's setting.",
}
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


def _row(*cells: str) -> str:
    return "".join(f"| {cell} " if cell else "| " for cell in cells) + "|"


def _header(title: str, text: str, *columns: str) -> Iterator[str]:
    yield from ("", f"### {title}", "", text, "", _row(*columns), _row(*["---"] * len(columns)))


def _code(*names: str) -> str:
    return ", ".join(f"`{name}`" for name in names)


def _default(key: ConfigKey | None) -> str:
    text = None if key is None else key.default_text
    return "unlimited" if text in _UNLIMITED else _code(*text.split(",")) if text else ""


def _description(name: str, text: str) -> str:
    """Return the text of DescribeConfigs and the note, with names and values as code."""
    text = _LITERAL.sub(lambda found: _code(found[0].strip("'")), text)
    return f"{text} {NOTES.get(name, '')}".strip()


def _overrides(title: str, text: str, keys: Mapping[str, ConfigKey]) -> Iterator[str]:
    yield from _header(title, text, "Setting", "Default", "Broker setting", "Description")
    for key in filter(has_effect, keys.values()):
        yield _row(_code(key.name), _default(key), _code(*dict(key.synonyms)), _description(key.name, describe(key)))


def lines() -> Iterator[str]:
    """Yield the lines of the section."""
    text = (
        "These settings of Apache Kafka 4.4 are supported, and the defaults are Kafka's. A *dynamic* setting can be\n"
        "changed with `kafka-configs` while the broker runs."
    )
    yield from _header("Broker and controller settings", text, "Setting", "Default", "Dynamic", "Description")
    for name in sorted(broker_settings()):
        key = definitions.broker().get(name)
        dynamic = key is not None and key.update and not needs_restart(name)
        yield _row(_code(name), _default(key), "yes" if dynamic else "", _description(name, DESCRIPTIONS[name]))
    text = "These settings are supported and dynamic. The broker setting supplies the default."
    yield from _overrides("Topic settings", text, definitions.topic())
    yield from _overrides("Group settings", text, group())
    text = "These broker, topic and group settings are accepted. A value other than the default causes a warning."
    yield from _header("Kafka settings without effect", text, "Reason", "Settings")
    found = without_effect()
    for why in NO_EFFECT:
        yield _row(why, _code(*found[why]))
    text = (
        "A node does not start with these settings, because ignoring them would be unsafe. The two policy settings\n"
        "have no default, so a controller refuses every class for them."
    )
    yield from _header("Refused Kafka settings", text, "Setting", "Refused value", "Reason")
    for name, cells in sorted(_REFUSED.items()):
        yield _row(_code(name), *cells)
    yield ""
    yield "An unknown key is refused if it is a misspelling of one of these settings, and that setting is not set:"
    yield _code(*sorted(unsafe.GUARDED)) + "."
    yield "A security setting for a misspelled listener is refused too, because the less safe default would apply."
