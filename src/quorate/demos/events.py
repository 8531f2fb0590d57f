"""The events that a demo emits, each as one line of JSON. The terminal and the web page show the same events.

Every text is an English template for ``str.format``, with an entry in ``zh.toml``. An event has its texts in all
languages, so a view can change its language without another run.
"""

import functools
import json
import tomllib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from importlib import resources
from typing import Final, Literal, NamedTuple

LANGUAGES: Final = ("en", "zh")

Text = dict[str, str]
"""One text, by language."""
Kind = Literal["part", "say", "event", "message", "lost", "fault", "anomaly", "state", "check", "failure"]
Status = Literal["up", "down", "cut off"]
EntryState = Literal["committed", "pending", "discarded"]


class LogItem(NamedTuple):
    """An entry of a node's log, or a range of entries. The label is short, such as "seat/7" or "3-102"."""

    label: str
    state: EntryState = "committed"


@dataclass(frozen=True)
class Step:
    """One sentence: a line in the terminal, and a step on the page.

    Attributes:
        at: The seconds since the start of the run.
        source: The node where it has happened, or "".
        target: The node to which a message is sent, or "".
    """

    kind: Kind
    text: Text
    at: float = 0
    source: str = ""
    target: str = ""


@dataclass(frozen=True)
class NodeState:
    """The changes that the last step made to a node's state. None means no change. See ``Demo.node``."""

    name: str
    role: Text | None = None
    leads: bool | None = None
    status: Status | None = None
    facts: Sequence[tuple[Text, Text | None]] = field(default_factory=list)
    log: Sequence[LogItem] | None = None
    marker: Text | None = None


@dataclass(frozen=True)
class Clear:
    """Removes all nodes from the page, so that the next step begins a new picture."""


Event = Step | NodeState | Clear


def as_json(event: Event) -> dict[str, object]:
    """Return an event's fields, with the name of its class in "type"."""
    return {"type": type(event).__name__, **vars(event)}


def encode(event: Event) -> str:
    """Return an event as one line of JSON."""
    return json.dumps(as_json(event)) + "\n"


def decode(line: str | bytes) -> Event:
    """Return the event that ``encode`` has written."""
    fields = json.loads(line)
    match fields.pop("type"):
        case "Step":
            return Step(**fields)
        case "NodeState":
            fields["facts"] = [tuple(fact) for fact in fields["facts"]]
            fields["log"] = fields["log"] and [LogItem(*entry) for entry in fields["log"]]
            return NodeState(**fields)
    return Clear()


@functools.cache
def _chinese() -> Mapping[str, str]:
    return tomllib.loads(resources.files(__package__).joinpath("zh.toml").read_text(encoding="utf-8"))


def term(value: object) -> Text:
    """Return a word or a value in all languages. One that ``zh.toml`` lacks, such as a number, stays as it is."""
    return value if isinstance(value, dict) else {"en": str(value), "zh": _chinese().get(str(value), str(value))}


def translate(language: str, text: str, /, **values: object) -> str:
    """Return the template ``text`` in a language, with its values. A value may be a ``Text``."""
    chosen = {name: value[language] if isinstance(value, dict) else value for name, value in values.items()}
    return term(text)[language].format(**chosen)


def phrase(text: str, /, **values: object) -> Text:
    """Return the template ``text`` in all languages, with its values."""
    return {language: translate(language, text, **values) for language in LANGUAGES}
