"""Regular expressions from clients, matched in time linear in the text.

Python's own ``re`` tries one way after another: a hostile pattern keeps a member busy for hours. Here all ways are followed at once, as in Go's
``regexp``, and each set of ways is worked out once for a pattern. The syntax is Go's, without ``\\b``, ``(?m)`` and Unicode classes.
"""

import re
from collections.abc import Callable, Iterable

STEPS_MAX = 2_000
"""Steps of a pattern, with its repetitions written out."""
SETS_MAX = 1_000
"""Sets of steps that are remembered for a pattern."""
REPEATS_MAX = 1_000
DEPTH_MAX = 50

Accepts = Callable[[str], bool]
_NOT, _DIGIT = "^", "0123456789"
_CLASSES: dict[str, Accepts] = {
    "d": lambda c: c in _DIGIT,
    "w": lambda c: c.isascii() and (c.isalnum() or c == "_"),
    "s": lambda c: c in " \t\n\f\r",
}
_NAMED: dict[str, Accepts] = {
    "alnum": lambda c: c.isascii() and c.isalnum(),
    "alpha": lambda c: c.isascii() and c.isalpha(),
    "digit": _CLASSES["d"],
    "lower": lambda c: c.isascii() and c.islower(),
    "punct": lambda c: c.isascii() and c.isprintable() and not c.isalnum() and c != " ",
    "space": lambda c: c in " \t\n\v\f\r",
    "upper": lambda c: c.isascii() and c.isupper(),
    "word": _CLASSES["w"],
    "xdigit": lambda c: c in "0123456789abcdefABCDEF",
}
_CONTROLS = {"n": "\n", "t": "\t", "r": "\r", "f": "\f", "v": "\v", "a": "\a"}
_REPEAT = re.compile(r"\{(\d{1,9})(,?)(\d{0,9})\}")
_GROUP = re.compile(r"\(\?(?:(i)?:|P?<[A-Za-z_][A-Za-z0-9_]*>)")
_CHARACTER, _WAYS, _BEGIN, _END, _FOUND = range(5)
_Part = Callable[[int], int]
"""Adds a part of the pattern that goes on at the step given; its first step."""


class PatternError(ValueError):
    """Says what is wrong with a pattern."""


class Pattern:
    """``search`` tells whether any part of a text fits."""

    __slots__ = ("_at", "_depth", "_first", "_fold", "_moves", "_steps", "_text")

    def __init__(self, text: str) -> None:
        """Raises PatternError."""
        self._text = text
        self._at = 0
        self._depth = 0
        self._fold = text.startswith("(?i)")
        if self._fold:
            self._at = 4
        self._steps: list[tuple[int, Accepts | None, tuple[int, ...]]] = []
        """(kind, what a character has to be, next steps)."""
        part = self._choice()
        if self._at < len(text):
            raise PatternError("unexpected ): `" + text + "`")
        self._first = part(self._add(_FOUND))
        self._moves: dict[tuple[frozenset[int], str], frozenset[int]] = {}

    def search(self, text: str | None) -> bool:
        text = text or ""
        ways = self._reach([self._first], _BEGIN)
        for character in text:
            if self._found(ways):
                return True
            known = self._moves.get((ways, character))
            if known is None:
                known = self._move(ways, character)
            ways = known
        return self._found(self._reach(ways, _END) | (self._reach([self._first], _BEGIN, _END) if not text else ways))

    # ---- following all ways at once

    def _found(self, ways: Iterable[int]) -> bool:
        # the first step that is added is the end
        return 0 in ways

    def _move(self, ways: frozenset[int], character: str) -> frozenset[int]:
        following = [self._first]
        for number in ways:
            kind, accepts, following_one = self._steps[number]
            if kind == _CHARACTER and accepts is not None and accepts(character):
                following += following_one
        if len(self._moves) >= SETS_MAX:
            self._moves.clear()
        found = self._moves[ways, character] = self._reach(following)
        return found

    def _reach(self, start: Iterable[int], *places: int) -> frozenset[int]:
        """All steps that can be had without another character. ``places``: whether the text begins or ends here."""
        seen: set[int] = set()
        left = list(start)
        while left:
            number = left.pop()
            if number not in seen:
                seen.add(number)
                kind, _, following = self._steps[number]
                if kind == _WAYS or kind in places:
                    left += following
        return frozenset(seen)

    # ---- reading the pattern

    def _add(self, kind: int, accepts: Accepts | None = None, *following: int) -> int:
        if len(self._steps) >= STEPS_MAX:
            raise PatternError(f"expression too large: expected at most {STEPS_MAX} steps")
        self._steps.append((kind, accepts, following))
        return len(self._steps) - 1

    def _choice(self) -> _Part:
        choices = [self._sequence()]
        while self._text.startswith("|", self._at):
            self._at += 1
            choices.append(self._sequence())
        if len(choices) == 1:
            return choices[0]
        return lambda after: self._add(_WAYS, None, *[choice(after) for choice in choices])

    def _sequence(self) -> _Part:
        parts: list[_Part] = []
        while self._at < len(self._text) and self._text[self._at] not in "|)":
            parts.append(self._repeated(self._single()))

        def add(after: int) -> int:
            for part in reversed(parts):
                after = part(after)
            return after

        return add

    def _repeated(self, part: _Part) -> _Part:
        text = self._text
        sign = text[self._at : self._at + 1]
        counted = _REPEAT.match(text, self._at)
        if sign and sign in "*+?":
            self._at += 1
            least, most = (1 if sign == "+" else 0), (1 if sign == "?" else None)
        elif counted is not None:
            self._at = counted.end()
            least = int(counted[1])
            most = int(counted[3]) if counted[3] else None if counted[2] else least
            if least > REPEATS_MAX or (most is not None and not least <= most <= REPEATS_MAX):
                raise PatternError(f"invalid repeat count: `{counted[0]}`")
        else:
            return part
        # a lazy repetition finds the same texts
        if text.startswith("?", self._at):
            self._at += 1
        if text[self._at : self._at + 1] and text[self._at] in "*+?":
            raise PatternError(f"invalid nested repetition operator: `{sign}{text[self._at]}`")
        return lambda after: self._times(part, least, most, after)

    def _times(self, part: _Part, least: int, most: int | None, after: int) -> int:
        if most is None:
            # a step that leads to the part and on; the part leads back to it
            start = self._add(_WAYS)
            self._steps[start] = (_WAYS, None, (part(start), after))
            after = start
        else:
            out = after
            for _ in range(most - least):
                after = self._add(_WAYS, None, part(after), out)
        for _ in range(least):
            # a step for each, also for a part that has none: so all repetitions count
            after = self._add(_WAYS, None, part(after))
        return after

    def _single(self) -> _Part:
        text, character = self._text, self._text[self._at]
        if character == "(":
            return self._group()
        if character in "*+?":
            raise PatternError(f"missing argument to repetition operator: `{character}`")
        self._at += 1
        if character == "^":
            return lambda after: self._add(_BEGIN, None, after)
        if character == "$":
            return lambda after: self._add(_END, None, after)
        if character == ".":
            accepts: Accepts = lambda c: c != "\n"  # noqa: E731
        elif character == "[":
            accepts = self._set()
        elif character == "\\":
            if text[self._at : self._at + 1] in ("A", "z"):
                self._at += 1
                place = _BEGIN if text[self._at - 1] == "A" else _END
                return lambda after: self._add(place, None, after)
            accepts = self._escaped()
        else:
            accepts = _one_of(character)
        if self._fold:
            inner = accepts
            accepts = lambda c: inner(c) or inner(c.lower()) or inner(c.upper())  # noqa: E731
        return lambda after: self._add(_CHARACTER, accepts, after)

    def _group(self) -> _Part:
        special = _GROUP.match(self._text, self._at)
        if special is None and self._text.startswith("(?", self._at):
            raise PatternError(f"invalid or unsupported Perl syntax: `{self._text[self._at : self._at + 3]}`")
        self._at = self._at + 1 if special is None else special.end()
        outside, self._fold = self._fold, self._fold or (special is not None and special[1] == "i")
        self._depth += 1
        if self._depth > DEPTH_MAX:
            raise PatternError(f"expression nests too deeply: expected at most {DEPTH_MAX} groups")
        part = self._choice()
        self._depth -= 1
        self._fold = outside
        if not self._text.startswith(")", self._at):
            raise PatternError(f"missing closing ): `{self._text}`")
        self._at += 1
        return part

    def _escaped(self) -> Accepts:
        """Behind a backslash."""
        character = self._text[self._at : self._at + 1]
        self._at += 1
        if not character:
            raise PatternError("trailing backslash at end of expression: ``")
        if character.lower() in _CLASSES:
            accepts = _CLASSES[character.lower()]
            return accepts if character.islower() else lambda c: not accepts(c)
        if character == "x":
            digits = self._text[self._at : self._at + 2]
            if re.fullmatch("[0-9a-fA-F]{2}", digits):
                self._at += 2
                return _one_of(chr(int(digits, 16)))
        if character in _CONTROLS:
            return _one_of(_CONTROLS[character])
        if character.isalnum():
            raise PatternError(f"invalid escape sequence: `\\{character}`")
        return _one_of(character)

    def _set(self) -> Accepts:
        """Behind an opening bracket."""
        text, start = self._text, self._at - 1
        negative = text.startswith(_NOT, self._at)
        self._at += negative
        choices: list[Accepts] = []
        first = True
        while first or not text.startswith("]", self._at):
            first = False
            if self._at >= len(text):
                raise PatternError(f"missing closing ]: `{text[start:]}`")
            named = re.compile(r"\[:(\^?)([a-z]+):\]").match(text, self._at)
            if named is not None and named[2] in _NAMED:
                self._at = named.end()
                accepts = _NAMED[named[2]]
                choices.append(_negated(accepts) if named[1] else accepts)
                continue
            low, accepts = self._of_set()
            if low and text.startswith("-", self._at) and not text.startswith("-]", self._at):
                self._at += 1
                high, _ = self._of_set()
                if not high or high < low:
                    raise PatternError(f"invalid character class range: `{low}-{high}`")
                accepts = _between(low, high)
            choices.append(accepts)
        self._at += 1
        return lambda c: any(accepts(c) for accepts in choices) != negative

    def _of_set(self) -> tuple[str, Accepts]:
        """One character, "" for a class of them; and what accepts it."""
        character = self._text[self._at : self._at + 1]
        self._at += 1
        if character != "\\":
            return character, _one_of(character)
        before = self._text[self._at : self._at + 1]
        accepts = self._escaped()
        single = _CONTROLS.get(before, "" if before.isalnum() else before)
        return single, accepts


def _one_of(character: str) -> Accepts:
    return lambda c: c == character


def _between(low: str, high: str) -> Accepts:
    return lambda c: low <= c <= high


def _negated(accepts: Accepts) -> Accepts:
    return lambda c: not accepts(c)
