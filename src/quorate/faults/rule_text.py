"""A rule as text that a user can paste: in Python, on the command line, and as the body of an HTTP request."""

import json
import shlex
from collections.abc import Mapping
from typing import Final, NamedTuple

_FIXTURES: Final = {"consul": "registry", "redis": "redis_sentinel"}
_POSITIONAL: Final = ("operation", "error", "ms")
_DEFAULTS: Final = {"skip": 0, "times": 1, "ms": 0, "after_commit": False, "application": False}


class RuleText(NamedTuple):
    """Three ways to add the same rule."""

    python: str
    """A call on the service's pytest fixture."""
    command: str
    """A line for a shell."""
    json: str
    """The body of a POST request."""


def render(fields: Mapping[str, object]) -> RuleText:
    """Return the texts for the fields of ``add_rule``, without defaults and the ``ancestor`` of one run."""
    given = {
        name: value
        for name, value in fields.items()
        if value not in (None, "", _DEFAULTS.get(name)) and name != "ancestor"
    }
    service, action, operation = (str(given[name]) for name in ("service", "action", "operation"))
    options = {name: value for name, value in given.items() if name not in ("service", "action", "operation")}
    arguments = [_literal(given[name]) for name in _POSITIONAL if name in given]
    arguments += [f"{name}={_literal(value)}" for name, value in options.items() if name not in _POSITIONAL]
    words = ["quorate", "fault", "add", service, action, operation]
    for name, value in options.items():
        option = f"--{name.replace('_', '-')}"
        words += [option] if value is True else [f"{option}={value}"] if str(value)[0] == "-" else [option, str(value)]
    return RuleText(
        f"{_FIXTURES.get(service, service)}.faults.{action}({', '.join(arguments)})",
        shlex.join(words),
        json.dumps(given),
    )


def _literal(value: object) -> str:
    return json.dumps(value, ensure_ascii=False) if isinstance(value, str) and value.isprintable() else repr(value)
