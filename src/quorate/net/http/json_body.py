"""JSON bodies of requests, as text that can be written again.

Python's ``json`` takes half of a surrogate pair (``"\\ud800"``) for a character, but no file and no answer can hold it. Go's decoder puts U+FFFD
in its place, and in that of bytes that are no UTF-8. So does this one.
"""

import json
import re
from typing import Any, Final

_SURROGATE: Final = re.compile(r"\\u[dD][89a-fA-F]")


def loads(body: bytes) -> Any:
    """Raises ValueError, RecursionError."""
    text = body.decode(errors="replace")
    value = json.loads(text)
    if _SURROGATE.search(text) is None:
        return value
    # whole pairs have become one character by now
    text = json.dumps(value, ensure_ascii=False)
    return json.loads(text.encode("utf-16-le", "surrogatepass").decode("utf-16-le", "replace"))
