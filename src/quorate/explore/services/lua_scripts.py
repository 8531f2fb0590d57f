"""Readable names for Redis's Lua scripts, which clients call by their hashes."""

import re
from hashlib import sha1
from typing import Final

_HASH: Final = re.compile(r"\b[0-9a-f]{40}\b")
_TITLE: Final = re.compile(r"\s*--(?:\[\[)?\s*([A-Za-z]+(?: (?!by |and )[A-Za-z]+){1,7})\b")
_COMMAND: Final = re.compile(r"""call\(\s*["']([A-Za-z.]+)["']""")
_COMMANDS_SHOWN: Final = 4

_names: dict[str, str] = {}
"""The name for each hash. It depends only on the script's text, so all runners can share it."""
sources: dict[str, str] = {}
"""The text for each hash."""


def learn(script: bytes) -> str:
    """Name a script after its opening comment, or else after its commands. Return its hash."""
    digest = sha1(script, usedforsecurity=False).hexdigest()
    if digest not in _names:
        source = sources[digest] = script.decode(errors="replace")
        title = _TITLE.match(source)
        commands = list(dict.fromkeys(command.upper() for command in _COMMAND.findall(source)))
        _names[digest] = f"lua:{digest[:6]}({title[1] if title else ', '.join(commands[:_COMMANDS_SHOWN])})"
    return digest


def with_names(text: str) -> str:
    """Replace the hash of each known script with a name such as ``lua:c3f872(GET, DEL)``."""
    return _HASH.sub(lambda found: _names.get(found[0], found[0]), text)
