"""Lays out text for a terminal, in which a Chinese character takes two columns and needs no space to end a line."""

import re
from typing import Final

from quorate.common.text_table import display_width

_PIECE: Final = re.compile(r" *(?:[\u4e00-\u9fff]|[^ \u4e00-\u9fff]+)[\u3001\u3002\uff09\uff0c\uff1a\uff1b]*")
"""A word or a Chinese character, with the spaces before it and the punctuation that must not begin a line."""


def wrapped(text: str, columns: int, indentation: str = "") -> str:
    """Break one line between its words. ``indentation`` begins each further line."""
    lines = [""]
    for piece in _PIECE.findall(text):
        if lines[-1] and display_width(lines[-1] + piece) > columns:
            lines.append(indentation + piece.lstrip())
        else:
            lines[-1] += piece
    return "\n".join(lines)
