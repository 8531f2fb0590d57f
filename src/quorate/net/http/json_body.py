r"""Parsing of JSON request bodies into strings that can always be encoded again.

Python's ``json`` accepts a lone surrogate (``"\ud800"``), which cannot be written to a file or a response. Like Go's
decoder, this module replaces lone surrogates and invalid UTF-8 with U+FFFD.
"""

import json
import re
from typing import Any, Final

_SURROGATE: Final = re.compile(r"\\u[dD][89a-fA-F]")


def loads(body: bytes) -> Any:
    """Parse a JSON body. Raises ValueError or RecursionError."""
    text = body.decode(errors="replace")
    value = json.loads(text)
    if _SURROGATE.search(text) is None:
        return value
    # Valid surrogate pairs have already been combined into one character.
    text = json.dumps(value, ensure_ascii=False)
    return json.loads(text.encode("utf-16-le", "surrogatepass").decode("utf-16-le", "replace"))
