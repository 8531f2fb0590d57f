"""Generates the marked sections of docs/reference/settings.md from the tables that the parsers use.

``reference_tables`` says where the descriptions come from. A test checks that the page is current, and
tests/tools/integration/docs/test_settings.py compares its other tables and its stated defaults with the parsers.

Usage: python -m scripts.settings_reference
"""

import inspect
from collections import defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path

from scripts import image_settings, kafka_settings
from scripts.reference_tables import code, descriptions, docstrings, setting, table, with_sections

from quorate.common.settings import IgnoredSettings
from quorate.servers.consul.config.keys import KEYS
from quorate.servers.consul.config.model import EurekaConfig
from quorate.servers.sentinel.config import directives, sentinel_directives
from quorate.servers.sentinel.config.model import MasterConfig, SentinelConfig
from quorate.servers.zookeeper.config import parser, sasl, tls, unsupported_keys

PAGE = Path(__file__).parents[1] / "docs/reference/settings.md"
_COLUMNS = ("Key", "Default", "Description")


def _by_reason(title: str, text: str, column: str, reasons: Iterable[tuple[str, str]]) -> Iterator[str]:
    """Yield a subsection whose table has one row for each reason. ``reasons`` has pairs of a key and its reason."""
    keys = defaultdict[str, list[str]](list)
    for key, reason in reasons:
        keys[reason].append(code(key))
    yield from ("", f"### {title}", "", text)
    yield from table(("Keys", column), ((", ".join(names), reason) for reason, names in keys.items()))


def _zookeeper_default(key: str) -> object:
    """Return the initial value of the field that a key's setter writes, or None if the key has its own method."""
    match inspect.getclosurevars(parser._SUPPORTED[key]).nonlocals:
        case {"name": str(field), **others}:
            empty = parser._Parser("", parser.read_file, bool, IgnoredSettings(), None)
            value = getattr(empty.config if hasattr(empty.config, field) else empty, field)
            return value // others["unit"] if value and "unit" in others else value
    return None


def _supported_zookeeper() -> Iterator[str]:
    texts = descriptions(parser) | descriptions(tls) | descriptions(sasl)
    yield from table(_COLUMNS, (setting(key, texts[key], _zookeeper_default(key)) for key in parser._SUPPORTED))
    yield ""
    yield f"These keys configure TLS for clients. With the prefix `{tls.MEMBERS}` instead of `{tls.CLIENTS}`, they do"
    yield "the same for the connections between members, which also have two keys of their own."
    names = {tls.CLIENTS + name: name for name in tls._NAMES} | {tls.MEMBERS + name: name for name in tls._MEMBER_NAMES}
    yield from table(_COLUMNS, (setting(key, texts[name]) for key, name in names.items()))
    yield from ("", "These keys configure the authentication of clients, and of members.")
    yield from table(_COLUMNS, (setting(key, texts[key]) for key in sorted(sasl.KEYS, key=str.lower)))


def _zookeeper() -> Iterator[str]:
    yield from _supported_zookeeper()
    keys = {
        **unsupported_keys.UNSUPPORTED,
        **unsupported_keys.CLIENT_TLS_UNSUPPORTED,
        **unsupported_keys.MEMBER_TLS_UNSUPPORTED,
        **{f"{prefix}…": family for prefix, family in unsupported_keys.UNSUPPORTED_PREFIXES.items()},
    }
    ignored = [(key, handling.instead) for key, handling in keys.items() if handling.action == unsupported_keys.WARN]
    text = "These keys cause a warning, unless the value matches what Quorate does anyway. So do unused TLS keys."
    yield from _by_reason("ZooKeeper settings without effect", text, "What happens instead", ignored)
    refused = [(key, handling.instead) for key, handling in keys.items() if handling.action == unsupported_keys.REFUSE]
    text = "Each of these keys controls a safeguard that Quorate lacks. A member does not start if it is turned on."
    yield from _by_reason("Refused ZooKeeper settings", text, "Reason", refused)


def _sentinel() -> Iterator[str]:
    def default(config: object, field: str) -> object:
        value = getattr(config, field)
        return ("yes" if value else "no") if isinstance(value, bool) else value

    config, master = SentinelConfig(), MasterConfig("", "", 0, 0)
    texts = descriptions(sentinel_directives)
    rows = [
        setting(line.format(name), texts.get(name, ""), default(target, field))
        for line, target, fields in (
            ("{}", config, directives._SUPPORTED),
            ("{}", config.tls, directives._SUPPORTED_TLS),
            ("sentinel {}", config, sentinel_directives._GLOBAL),
            ("sentinel {} NAME", master, sentinel_directives._PER_MASTER),
        )
        for name, (field, _) in fields.items()
    ]
    yield from table(("Directive", "Default"), ((line, value) for line, value, text in rows if not text))
    text = "These directives cause a warning. The other directives of a data server are accepted silently."
    yield from _by_reason("Sentinel settings without effect", text, "Reason", directives.NO_EFFECT.items())
    yield from ("", "### Quorate's own Sentinel settings")
    yield from table(("Directive", "Default", "Description"), (cells for cells in rows if cells[2]))


def _eureka_block() -> Iterator[str]:
    texts = docstrings(EurekaConfig)
    rows = []
    for name in (key.removeprefix("eureka.") for key in KEYS if key.startswith("eureka.")):
        default = getattr(EurekaConfig(), name)
        shown = f'"{default:g}s"' if isinstance(default, float) else None if default == () else default
        rows.append(setting(name, texts[name], shown))
    yield from table(_COLUMNS, sorted(rows))


def _consul() -> Iterator[str]:
    keys = sorted(KEYS.items())
    blocks = defaultdict[str, list[str]](list)
    for name, key in keys:
        if not key.reason:
            block, _, last = name.rpartition(".")
            blocks[code(block) if block else "the top level"].append(last)
    yield from ("", "### Supported Consul settings")
    yield from table(("Block", "Keys"), ((block, code(*names)) for block, names in blocks.items()))
    ignored = [(name, key.reason) for name, key in keys if key.reason and not key.refused]
    text = "These keys cause a warning, unless the value describes what Quorate does anyway."
    yield from _by_reason("Consul settings without effect", text, "Reason", ignored)
    refused = [(name, key.reason) for name, key in keys if key.refused]
    text = "The agent does not start with these keys, unless they are empty or off."
    yield from _by_reason("Refused Consul settings", text, "Reason", refused)


def page() -> str:
    """Return the text of the page, with current generated sections. Raises ValueError if a marker is missing."""
    sections = {
        "kafka": kafka_settings.lines(),
        "zookeeper": _zookeeper(),
        "sentinel": _sentinel(),
        "consul": _consul(),
        "eureka block": _eureka_block(),
        "kafka variables": image_settings.kafka(),
        "bitnami variables": image_settings.bitnami_kafka(),
        "zookeeper variables": image_settings.zookeeper(),
        "scripts": image_settings.scripts(),
    }
    return with_sections(PAGE, "scripts/settings_reference.py", sections)


if __name__ == "__main__":
    PAGE.write_text(page(), encoding="utf-8")
