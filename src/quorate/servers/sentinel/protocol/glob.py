"""Glob patterns with Redis's syntax (``stringmatchlen``): ``*``, ``?``, ``[abc]``, ``[^a-z]`` and backslash escapes.

For any pattern, the time to match is bounded by the length of the pattern times the length of the text. The pieces
between stars are searched in order, and each is matched at its first occurrence.
"""

import re


class GlobPattern:
    """A compiled glob pattern for bytes."""

    def __init__(self, text: bytes, ignore_case: bool = False) -> None:
        self.text = text
        flags = re.DOTALL | (re.IGNORECASE if ignore_case else 0)
        pieces = _pieces(text)
        self._first = re.compile(pieces[0][0], flags)
        self._last = re.compile(pieces[-1][0] + rb"\Z", flags) if len(pieces) > 1 else None
        self._middle = [re.compile(expression, flags) for expression, _ in pieces[1:-1] if expression]
        self._last_length = pieces[-1][1]
        """The number of bytes that the last piece matches."""

    def matches(self, text: bytes) -> bool:
        found = self._first.match(text)
        if found is None:
            return False
        at = found.end()
        if self._last is None:
            return at == len(text)
        for piece in self._middle:
            found = piece.search(text, at)
            if found is None:
                return False
            at = found.end()
        start = len(text) - self._last_length
        return start >= at and self._last.match(text, start) is not None


def _pieces(text: bytes) -> list[tuple[bytes, int]]:
    """Return the regular expression and the length in bytes of each piece between stars."""
    pieces: list[tuple[bytes, int]] = []
    expression, length = b"", 0
    at, end = 0, len(text)
    while at < end:
        byte = text[at : at + 1]
        at += 1
        if byte == b"*":
            pieces.append((expression, length))
            expression, length = b"", 0
            continue
        if byte == b"?":
            byte = b"."
        elif byte == b"[":
            byte, at = _character_class(text, at)
        else:
            if byte == b"\\" and at < end:
                byte = text[at : at + 1]
                at += 1
            byte = re.escape(byte)
        expression += byte
        length += 1
    pieces.append((expression, length))
    return pieces


def _character_class(text: bytes, at: int) -> tuple[bytes, int]:
    """Return the regular expression for the class that starts after ``[``, and the position after its end.

    An unclosed class extends to the end of the pattern.
    """
    negated = text[at : at + 1] == b"^"
    at += negated
    members = b""
    while at < len(text) and text[at] != 0x5D:
        if text[at] == 0x5C and at + 1 < len(text):
            at += 1
            members += re.escape(text[at : at + 1])
        elif text[at + 1 : at + 2] == b"-" and at + 2 < len(text):
            low, high = sorted((text[at : at + 1], text[at + 2 : at + 3]))
            members += re.escape(low) + b"-" + re.escape(high)
            at += 2
        else:
            members += re.escape(text[at : at + 1])
        at += 1
    if not members:
        return (b"." if negated else b"(?!)"), at + 1
    return b"[" + b"^" * negated + members + b"]", at + 1
