"""The options that the documentation names as effective, by kind of configuration.

docs/reference/settings.md names some options by a rule, such as "all ``sentinel`` lines". For them, and for its
generated sections, the tables in the code are the source. The other options are read from the pages.
"""

import re
import tomllib
from collections.abc import Iterator
from pathlib import Path

from tests.support.measurement.recorder import toml_keys

from quorate.servers.kafka.config import definitions, parser, security
from quorate.servers.kafka.config.supported import SUPPORTED_SETTINGS, has_effect
from quorate.servers.sentinel.config import directives, sentinel_directives
from quorate.servers.zookeeper.config import tls

DOCS = Path(__file__).parents[3] / "docs"


def documented() -> dict[str, set[str]]:
    """Option names by kind, as :func:`normalized` spells them."""
    settings = (DOCS / "reference/settings.md").read_text()
    zookeeper = settings.partition("### Supported ZooKeeper settings")[2].partition("\n#")[0]
    by_hand = re.findall(r'name == "([\w-]+)"', Path(sentinel_directives.__file__).read_text())
    return {
        "zoo.cfg": {*_first_column(zookeeper), *tls.MEMBER_KEYS, "server.N", "group.G", "weight.N", "superUser.N"},
        "server.properties": {
            *SUPPORTED_SETTINGS,
            *security.TLS,
            *security.SASL,
            "super.users",
            "allow.everyone.if.no.acl.found",
            *parser._QUORATE_SETTINGS,
        },
        "topic": {name for name, each in definitions.topic().items() if has_effect(each)},
        "sentinel.conf": {
            *directives.KNOWN - directives._ACCEPTED - {"sentinel"},
            *[
                f"sentinel {name}"
                for name in (*sentinel_directives._GLOBAL, *sentinel_directives._PER_MASTER, *by_hand)
            ],
        },
        "node.toml": set(_node_keys("servers/kv.md")),
    }


def normalized(kind: str, name: str) -> str:
    """The name without the parts that a user chooses: member numbers, listeners and mechanisms."""
    if kind == "zoo.cfg":
        return re.sub(r"\.\d+$", ".N", name.removeprefix("zookeeper."))
    if kind == "server.properties":
        return re.sub(r"^listener\.name\.[^.]+\.((plain|scram-sha-\d+|oauthbearer)\.)?", "", name)
    return name


def _first_column(text: str) -> list[str]:
    cells = re.findall(r"^\| (`.*?) \|", text, re.MULTILINE)
    return [name for cell in cells for name in re.findall(r"`([^`]+)`", cell)]


def _node_keys(page: str) -> Iterator[str]:
    """The keys of a page's TOML examples, and of the tables of keys that follow an example."""
    parts = re.split(r"```toml\n(.*?)```", (DOCS / page).read_text(), flags=re.DOTALL)
    for example, prose in zip(parts[1::2], parts[2::2], strict=True):
        yield from toml_keys(tomllib.loads(example))
        table = re.findall(r"^\[+([\w.]+)", example, re.MULTILINE)[-1]
        for rows in re.findall(r"^\| key \| default .*?\n\n", prose, re.MULTILINE | re.DOTALL):
            yield from (f"{table}.{key}" for key in _first_column(rows))
