"""Prepared query templates, which interpolate parts of the requested name into a query.

The variables are ``${name.full}``, ``${name.prefix}``, ``${name.suffix}``, ``${match(1)}`` (a group of the template's
regular expression) and ``${agent.segment}``, which is always empty. The operators and other functions of Consul's
template language (HIL) are not supported.

Source: Consul's documentation of prepared query templates, and the behavior of Consul 1.8.7.
"""

import re
from collections.abc import Callable, Mapping
from typing import Any, Final

from quorate.common.regex import Regex, RegexError, RegexLimitError

KIND: Final = "name_prefix_match"
_PART: Final = re.compile(r"\$\$\{|\$\{([^{}]*)\}|\$\{")
_MATCH: Final = re.compile(r"match\(\s*(\d{1,9})\s*\)")
_CALL: Final = re.compile(r"([\w.]+)\(")
# The time that a match takes is proportional to the product of the name's length, the number of groups in the regular
# expression, and the number of its compiled instructions.
_LENGTH_MAX: Final = 1 << 10
_GROUPS_MAX: Final = 32
_INSTRUCTIONS_MAX: Final = 4000


class TemplateError(ValueError):
    """A template is invalid. The text is Consul's, except for Quorate's own limits."""


def render(query: Mapping[str, Any], name: str) -> dict[str, Any]:
    """Return the query with the template rendered for ``name``. Raises TemplateError."""
    template, prefix = query["Template"], query["Name"]
    groups: list[str] = _groups(template["Regexp"], name)
    values: dict[str, str] = {
        "name.full": name,
        "name.prefix": prefix,
        "name.suffix": name[len(prefix) :],
        "agent.segment": "",
    }

    def value(expression: str) -> str:
        """Evaluate one expression. Raises ValueError."""
        found = _MATCH.fullmatch(expression)
        if found is not None:
            number = int(found[1])
            return groups[number] if number < len(groups) else ""
        if expression in values:
            return values[expression]
        if expression.isascii() and expression.isdigit():
            return expression
        called = _CALL.match(expression)
        if called is not None:
            raise ValueError(f"1:3: unknown function called: {called[1]}")
        raise ValueError(f"1:3: unknown variable accessed: {expression}")

    service = _interpolate(query["Service"], "Service", value)
    if template["RemoveEmptyTags"]:
        service["Tags"] = [tag for tag in service["Tags"] or [] if tag.strip()]
    return {**query, "Service": service}


def _interpolate(found: Any, where: str, value: Callable[[str], str]) -> Any:
    """Return a JSON value with all its strings rendered. Raises TemplateError."""
    if isinstance(found, dict):
        return {key: _interpolate(item, f"{where}.{key}", value) for key, item in found.items()}
    if isinstance(found, list):
        return [_interpolate(item, f"{where}[{at}]", value) for at, item in enumerate(found)]
    if not isinstance(found, str):
        return found

    def part(match: re.Match[str]) -> str:
        if match[0] == "$${":
            return "${"
        if match[1] is None or not match[1].strip():
            raise TemplateError(f"Bad format '{found}' in {where}: parse error: syntax error")
        try:
            return value(match[1].strip())
        except ValueError as error:
            raise TemplateError(f"Bad evaluation for '{found}' in {where}: {error}") from None

    return _PART.sub(part, found)


def _groups(pattern: str, name: str) -> list[str]:
    """Return the pattern's match in ``name``, followed by its groups. Raises TemplateError."""
    if not pattern:
        return []
    try:
        regex = Regex(pattern, max_length=_LENGTH_MAX, max_groups=_GROUPS_MAX, max_instructions=_INSTRUCTIONS_MAX)
    except RegexLimitError as error:
        raise TemplateError(f"Bad Regexp: Template.Regexp {error}") from None
    except RegexError as error:
        raise TemplateError(f"Bad Regexp: error parsing regexp: {error}") from None
    return regex.submatches(name)
