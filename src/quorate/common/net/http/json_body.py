r"""Parsing of JSON request bodies into strings that can always be encoded again.

Python's ``json`` accepts a lone surrogate (``"\ud800"``), which cannot be written to a file or a response. Like Go's
decoder, this module replaces lone surrogates and invalid UTF-8 with U+FFFD.

Some values are stored and returned as they arrive, so both clients and servers must be able to decode them again. This
module therefore rejects numbers that are not finite, because Go's clients reject a whole response that contains one. It
also limits the nesting depth, because the depth that Python can decode depends on the caller's stack.
"""

import json
import re
from functools import partial
from math import isfinite
from typing import Any, Final

_SURROGATE: Final = re.compile(r"\\u[dD][89a-fA-F]")
_DEPTH_MAX: Final = 100


def _finite(kind: type[float], text: str) -> float:
    if not isfinite(float(text)):
        raise ValueError(f"the number {text[:20]} is out of range")
    return kind(text)


_float: Final = partial(_finite, float)
_decode: Final = json.JSONDecoder(parse_int=partial(_finite, int), parse_float=_float, parse_constant=_float).decode


def _check_depth(value: object) -> None:
    level = [value]
    for _ in range(_DEPTH_MAX):
        containers = [one.values() if isinstance(one, dict) else one for one in level if isinstance(one, dict | list)]
        if not (level := [part for one in containers for part in one]):
            return
    raise ValueError(f"exceeded max depth of {_DEPTH_MAX}")


def loads(body: bytes) -> Any:
    """Parse a JSON body. Raises ValueError or RecursionError."""
    text = body.decode(errors="replace")
    value = _decode(text)
    if text.count("[") + text.count("{") >= _DEPTH_MAX:
        _check_depth(value)
    if _SURROGATE.search(text) is None:
        return value
    # Valid surrogate pairs have already been combined into one character.
    text = json.dumps(value, ensure_ascii=False)
    return json.loads(text.encode("utf-16-le", "surrogatepass").decode("utf-16-le", "replace"))
