"""Shows the application's responses in an error message. This module does no I/O."""

import html
import json
import re
import textwrap
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from quorate.explore.application.reverse_proxy import WebExchange

_ROUTES_SHOWN: Final = 8
_BYTES_READ: Final = 16 << 10
_WIDTH: Final = 160
_MARKUP: Final = re.compile(r"<(style|script)\b.*?(</\1>|\Z)|<[^<>]*>", re.DOTALL | re.IGNORECASE)
_TOKEN: Final = re.compile(r"(?<![\w.+/=-])(?=[\w.+/=-]*\d)[\w.+/=-]{20,}", re.ASCII)


def summary_of(response: WebExchange) -> str:
    """Return the status and the first words of a response, without markup and tokens."""
    text = response.body[:_BYTES_READ].decode(errors="replace")
    with suppress(ValueError, RecursionError):
        text = json.dumps(json.loads(text), ensure_ascii=False)
    if text.lstrip().startswith("<"):
        text = html.unescape(_MARKUP.sub(" ", text))
    # Only whole words are dropped, because a truncated secret could not be masked.
    text = textwrap.shorten(_TOKEN.sub("***", text), _WIDTH, placeholder=" …", break_long_words=False)
    return f"status {response.status} {text if text.isprintable() else ''}".strip()


def with_responses(problem: str, responses: Sequence[tuple[str, WebExchange]]) -> str:
    """Return a message, followed by the responses of some routes."""
    lines = [f"{route}: {summary_of(response)}" for route, response in responses[:_ROUTES_SHOWN]]
    if len(responses) > _ROUTES_SHOWN:
        lines.append(f"… and {len(responses) - _ROUTES_SHOWN} more")
    return "\n    ".join([f"{problem}. The last responses:", *lines]) if lines else f"{problem}."
