"""``?filter=`` expressions, such as ``Service.Meta.env == prod and "v2" in Service.Tags``.

An expression is validated against the schema of the entries before it is evaluated, so a misspelled selector is
rejected even if the result is empty. Consul's quirks are kept: a list of objects matches if any element matches, even
for ``!=``, and ``matches`` is true for a missing map key.

Source: the behavior of Consul 1.8.7, which uses go-bexpr.
"""

import re
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from quorate.common.regex import Regex, RegexError
from quorate.servers.consul.http.parameters import BOOLEANS
from quorate.servers.consul.protocol.errors import HttpError

TEXT, NUMBER, FLAG = "text", "number", "flag"


class ListOf(NamedTuple):
    """A list whose elements have the type ``item``."""

    item: Any


class MapOf(NamedTuple):
    """A map with arbitrary keys, whose values have the type ``item``."""

    item: Any


Kind = str | ListOf | MapOf | Mapping[str, Any]
"""The type of a field. An object type maps field names to their types."""
Predicate = Callable[[Any], bool]

DEPTH_MAX = 50
"""The maximum nesting depth of an expression."""
LENGTH_MAX = 8 << 10
INSTRUCTIONS_MAX = 100_000
"""The total size of an expression's compiled patterns. It bounds the time that compiling them takes."""
_ERROR_PREFIX = "Failed to create boolean expression evaluator"
_NAMES = {
    "==": "Equal",
    "!=": "Not Equal",
    "in": "In",
    "not in": "Not In",
    "empty": "Is Empty",
    "not empty": "Is Not Empty",
    "matches": "Matches",
    "not matches": "Not Matches",
}
_SPACE = re.compile(r"[ \t\r\n]*")
_SELECTOR = re.compile(r"""[a-zA-Z][a-zA-Z0-9_]*(?:\.[a-zA-Z][a-zA-Z0-9_]*|\["[^"]*"\]|\[`[^`]*`\])*""")
_PART = re.compile(r"""\.?([a-zA-Z][a-zA-Z0-9_]*)|\["([^"]*)"\]|\[`([^`]*)`\]""")
_VALUE = re.compile(r'"(?P<quoted>[^"]*)"|`(?P<raw>[^`]*)`|(?P<number>-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?)')
_OPERATOR = re.compile(
    r"[ \t\r\n]*(==|!=)[ \t\r\n]*|[ \t\r\n]+(contains|matches|not[ \t\r\n]+(?:contains|matches))[ \t\r\n]+"
    r"|[ \t\r\n]+is[ \t\r\n]+((?:not[ \t\r\n]+)?empty)"
)
_IN = re.compile(r"[ \t\r\n]+((?:not[ \t\r\n]+)?in)[ \t\r\n]+")
_NOT = re.compile(r"not[ \t\r\n]+")
_CONNECTIVE = re.compile(r"[ \t\r\n]+(and|or)[ \t\r\n]+")
_END = re.compile(r"[ \t\r\n)]|$")


def compile_filter(expression: str, kind: Kind) -> Predicate:
    """Return the predicate for entries of type ``kind``. Raises HttpError for an invalid expression."""
    if len(expression) > LENGTH_MAX:
        raise _filter_error(f"the expression has {len(expression)} characters, expected at most {LENGTH_MAX}")
    return _Parser(expression, kind).whole()


def _filter_error(text: str) -> HttpError:
    return HttpError(500, f"{_ERROR_PREFIX}: {text}")


class _Parser:
    def __init__(self, text: str, kind: Kind) -> None:
        self._text = text
        self._kind = kind
        self._at = 0
        self._instructions = 0

    def whole(self) -> Predicate:
        """Parse the whole expression."""
        self._skip()
        predicate = self._any(0)
        self._skip()
        if self._at < len(self._text):
            raise self._expected('"and", "or" or the end')
        return predicate

    def _skip(self) -> None:
        self._take(_SPACE)

    def _take(self, pattern: re.Pattern[str]) -> re.Match[str] | None:
        found = pattern.match(self._text, self._at)
        if found is not None:
            self._at = found.end()
        return found

    def _expected(self, what: str) -> HttpError:
        line = self._text.count("\n", 0, self._at) + 1
        column = self._at - self._text.rfind("\n", 0, self._at)
        return _filter_error(f"{line}:{column} ({self._at}): no match found, expected: {what}")

    # ---- operators by rising precedence: "or", "and", "not"

    def _any(self, depth: int) -> Predicate:
        if depth > DEPTH_MAX:
            raise _filter_error(f"the expression is nested too deeply, expected at most {DEPTH_MAX} levels")
        choices = [self._all(depth)]
        while self._accept_connective("or"):
            choices.append(self._all(depth))
        return choices[0] if len(choices) == 1 else lambda entry: any(predicate(entry) for predicate in choices)

    def _all(self, depth: int) -> Predicate:
        predicates = [self._not(depth)]
        while self._accept_connective("and"):
            predicates.append(self._not(depth))
        return (
            predicates[0] if len(predicates) == 1 else lambda entry: all(predicate(entry) for predicate in predicates)
        )

    def _accept_connective(self, word: str) -> bool:
        found = _CONNECTIVE.match(self._text, self._at)
        if found is None or found[1] != word:
            return False
        self._at = found.end()
        return True

    def _not(self, depth: int) -> Predicate:
        negative = False
        while self._take(_NOT):
            negative = not negative
        predicate = self._primary(depth)
        return (lambda entry: not predicate(entry)) if negative else predicate

    def _primary(self, depth: int) -> Predicate:
        if self._text.startswith("(", self._at):
            self._at += 1
            self._skip()
            predicate = self._any(depth + 1)
            self._skip()
            if not self._text.startswith(")", self._at):
                raise self._expected('")", "and" or "or"')
            self._at += 1
            return predicate
        return self._match()

    # ---- one comparison

    def _match(self) -> Predicate:
        first = _SELECTOR.match(self._text, self._at) or _VALUE.match(self._text, self._at)
        if first is not None and _IN.match(self._text, first.end()):
            value = self._value()
            found = self._take(_IN)
            assert found is not None, "the operator matched above"
            return self._test(self._selector(), " ".join(found[1].split()), value)
        selector = self._selector()
        found = self._take(_OPERATOR)
        if found is None:
            raise self._expected('"!=", "==", "contains", "in", "is", "matches" or "not"')
        if found[3]:
            return self._test(selector, " ".join(found[3].split()), "")
        operator = " ".join((found[1] or found[2]).split()).replace("contains", "in")
        return self._test(selector, operator, self._value())

    def _selector(self) -> list[str]:
        found = self._take(_SELECTOR)
        if found is None:
            raise self._expected('"(", "not", a selector or a value')
        return [part[1] or part[2] or part[3] or "" for part in _PART.finditer(found[0])]

    def _value(self) -> str:
        """Parse a value. Quotes are optional if it has the form of a selector."""
        found = self._take(_SELECTOR)
        if found is None:
            found = self._take(_VALUE)
            if found is None:
                raise self._expected('"(", "not", a selector or a value')
        if not _END.match(self._text, self._at):
            raise self._expected("a space or the end")
        return found[0] if found.re is _SELECTOR else found["quoted"] or found["raw"] or found["number"] or ""

    def _compile_regex(self, pattern: str) -> Regex:
        try:
            regex = Regex(pattern, max_length=LENGTH_MAX)
        except RegexError as error:
            raise _filter_error(f'Failed to compile regular expression "{pattern}": {error}') from None
        self._instructions += regex.instructions
        if self._instructions > INSTRUCTIONS_MAX:
            raise _filter_error(
                f"the regular expressions are too large, expected at most {INSTRUCTIONS_MAX} instructions"
            )
        return regex

    def _test(self, selector: list[str], operator: str, value: str) -> Predicate:
        name = ".".join(selector)
        kind = self._kind
        steps: list[tuple[str, Kind]] = []
        for part in selector:
            holder = kind.item if isinstance(kind, ListOf) else kind
            if isinstance(holder, MapOf):
                steps.append((part, kind))
                kind = holder.item
            elif isinstance(holder, Mapping) and part in holder:
                steps.append((part, kind))
                kind = holder[part]
            else:
                shown = ".".join(selector[: len(steps) + 1])
                raise _filter_error(f'Selector "{shown}" is not valid')
        return _path_predicate(
            steps,
            _comparison(kind, name, operator, value, self._compile_regex),
            operator in ("!=", "not in", "matches", "not matches"),
        )


def _path_predicate(steps: list[tuple[str, Kind]], predicate: Predicate, missing: bool) -> Predicate:
    """Return a predicate that applies ``predicate`` to the field that ``steps`` select.

    ``missing`` is the result for a missing map key.
    """
    for part, holder in reversed(steps):
        predicate = _step(part, holder, predicate, missing)
    return predicate


def _step(part: str, holder: Kind, predicate: Predicate, missing: bool) -> Predicate:
    if isinstance(holder, ListOf):
        one = _step(part, holder.item, predicate, missing)
        return lambda items: any(one(item) for item in items or ())
    if isinstance(holder, MapOf):
        return lambda found: predicate(found[part]) if found and part in found else missing
    return lambda found: predicate((found or {}).get(part))


def _comparison(kind: Kind, name: str, operator: str, value: str, compile_regex: Callable[[str], Regex]) -> Predicate:
    """Return the predicate for one comparison. An absent value counts as the zero value of its type."""
    predicate = _positive(kind, name, operator.removeprefix("not ").replace("!=", "=="), value, compile_regex)
    if predicate is None:
        raise _filter_error(f'Invalid match operator "{_NAMES[operator]}" for selector "{name}"')
    return (lambda found: not predicate(found)) if operator.startswith(("not ", "!=")) else predicate


def _positive(
    kind: Kind, name: str, operator: str, value: str, compile_regex: Callable[[str], Regex]
) -> Predicate | None:
    """Return the predicate for an operator without negation, or None if the type does not support it."""
    if operator == "empty":
        return (lambda found: not found) if isinstance(kind, (ListOf, MapOf)) else None
    if isinstance(kind, MapOf) or (isinstance(kind, ListOf) and kind.item == TEXT):
        return (lambda found: value in (found or ())) if operator == "in" else None
    if kind == TEXT:
        if operator == "==":
            return lambda found: (found or "") == value
        if operator == "in":
            return lambda found: value in (found or "")
        regex = compile_regex(value)
        return lambda found: regex.search(found or "")
    if operator != "==" or not isinstance(kind, str):
        return None
    operand = _number(value, name) if kind == NUMBER else _flag(value, name)
    return lambda found: (found or 0) == operand


def _number(value: str, name: str) -> int:
    """Parse an integer whose prefix gives the base, like Go's ``strconv.ParseInt``."""
    digits = value.removeprefix("-").removeprefix("+")
    old = re.fullmatch(r"0[0-7]+", digits)
    why = "invalid syntax"
    if old or re.fullmatch(r"0|[1-9][0-9]*|0[xX][0-9a-fA-F]+|0[bB][01]+|0[oO][0-7]+", digits):
        if len(digits) < 70:
            number = int(digits, 8 if old else 0) * (-1 if value.startswith("-") else 1)
            if -(1 << 63) <= number < 1 << 63:
                return number
        why = "value out of range"
    raise _filter_error(
        f'Failed to coerce value "{value}" for selector "{name}": strconv.ParseInt: parsing "{value}": {why}'
    )


def _flag(value: str, name: str) -> bool:
    if value not in BOOLEANS:
        why = f'strconv.ParseBool: parsing "{value}": invalid syntax'
        raise _filter_error(f'Failed to coerce value "{value}" for selector "{name}": {why}')
    return BOOLEANS[value]
