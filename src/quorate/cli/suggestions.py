"""The suggestion that follows an unknown command, action, option or choice. It is imported only after an error."""

from collections.abc import Collection
from difflib import get_close_matches
from typing import Final

SYNONYMS: Final = {
    "list": ("ls",),
    "describe": ("show", "stat", "info", "inspect"),
    "create": ("new", "make"),
    "alter": ("update", "edit", "modify"),
    "delete": ("del", "rm", "drop"),
    "get": ("read", "cat"),
    "set": ("put", "write"),
    "watch": ("follow", "monitor"),
}
"""The verbs that the commands share, each with its synonyms in other tools. The synonyms are not valid actions."""
_GUESSES: Final = {
    "up": ("start", "restart", "launch", "init"),
    "up --services redis": ("redis",),
    "down": ("stop", "shutdown"),
    "status": ("ps", "health"),
    "ui": ("console", "dashboard", "web"),
    "run": ("test", "exec"),
    "topic produce": ("produce",),
    "topic consume": ("consume",),
    "fault kill": ("kill",),
    "cut": ("partition", "isolate"),
    "heal": ("clear",),
    "rules": ("list",),
    "zookeeper": ("zk",),
}
"""Single commands, actions and services, each with the words that a newcomer may try for it."""
_SIMILARITY: Final = 0.7


def hint(word: str, known: Collection[str]) -> str:
    """Return ``; did you mean 'NAME'?`` with the known name that ``word`` resembles most, or "" if there is none."""
    names = {name.lstrip("-").lower(): name for name in known if len(name) > 2 or not name.startswith("-")}
    typed = word.lstrip("-").lower()
    for meant, guesses in _GUESSES.items():
        if word in guesses and meant.split()[0] in known:
            return f"; did you mean {meant!r}?"
    found = (
        [name for name in names if typed in SYNONYMS.get(name, ())]
        # Match swapped letters here, because difflib does not recognize them in a short word.
        or [name for name in names if sorted(name) == sorted(typed)]
        or get_close_matches(typed, names, 1, _SIMILARITY)
        or [name for name in names if len(typed) > 2 and typed in name]
        or [name for name in sorted(names, key=len) if word.lower() == f"-{name[0]}"]
    )
    return f"; did you mean {names[found[0]]!r}?" if found else ""
