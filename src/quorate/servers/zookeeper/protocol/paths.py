"""Validates and splits znode paths (PathUtils.validatePath, PrepRequestProcessor).

A path is absolute, has no empty, ``.`` or ``..`` component, and does not end with a slash unless it is the root. It has
none of the characters that the Java client rejects: control characters, U+D800 to U+F8FF, U+FFF0 to U+FFFF, and
everything above U+FFFF, which Java sees as two surrogates. Malformed UTF-8 decodes to U+FFFD, so the same rule rejects
it.
"""

import re
from typing import Final

_INVALID_PATH = re.compile(
    r"[\0-\x1f\x7f-\x9f\ud800-\uf8ff\ufff0-\uffff\U00010000-\U0010ffff]"  # characters
    r"|/\.{0,2}(?=/|\Z)"  # components: empty, . or ..
)
_INVALID_NAME = re.compile(r"[\0-\x1f\x7f-\x9f\ud800-\uf8ff\ufff0-\uffff\U00010000-\U0010ffff/]|\A\.{0,2}\Z")

SYSTEM_NODES: Final = frozenset(("/", "/zookeeper", "/zookeeper/quota", "/zookeeper/config"))
"""The nodes that no client may delete."""


def valid_path(path: str) -> bool:
    """Return whether a znode may have this path."""
    if path[:1] != "/":
        return False
    if path.isascii() and path.isprintable() and "//" not in path and "/." not in path and path[-1] != "/":
        return True
    return path == "/" or _INVALID_PATH.search(path) is None


def valid_name(name: str) -> bool:
    """Return whether a child of a valid path may have this name."""
    if name.isascii() and name.isprintable() and name and "/" not in name and name[0] != ".":
        return True
    return _INVALID_NAME.search(name) is None


def parent_path(path: str) -> str:
    """Return the parent's path. The result is meaningless if the path has no slash."""
    return path[: path.rfind("/")] or "/"
