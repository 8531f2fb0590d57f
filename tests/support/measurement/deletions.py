"""Finds the calls in a source file that delete, truncate or rename stored data."""

import ast
from collections import Counter
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import NamedTuple

OPERATIONS = ("Remove", "Truncate", "Rename")
"""The destructive operations of ``quorate.common.disk``."""
_FUNCTIONS = {
    *[f"quorate.common.disk.{name}" for name in OPERATIONS],
    *[f"os.{name}" for name in ("unlink", "remove", "rmdir", "removedirs", "rename", "renames", "replace")],
    *["os.truncate", "os.ftruncate", "shutil.rmtree", "shutil.move"],
}
_METHODS = {("discard", 2), ("unlink", 0), ("rmdir", 0), ("truncate", 0)}
"""Name and number of positional arguments: ``LogDisk.discard``, and the methods of paths and open files.

Python has no audit event for an open file's ``truncate``, so such a call always counts as missed: use ``os.ftruncate``.
"""


class Deletion(NamedTuple):
    """One call. ``name`` identifies it within its file, and does not change when other lines are edited."""

    name: str
    line: int
    end: tuple[int | None, int | None]
    """The line and column at which the call ends."""


@cache
def deletions(file: Path) -> list[Deletion]:
    """The destructive calls of a Python file, in source order."""
    tree = ast.parse(file.read_bytes())
    imported = dict(_imports(tree))
    seen = Counter[str]()
    found = []
    for scope, call in _calls(tree, ""):
        first, dot, rest = ast.unparse(call.func).partition(".")
        method = (call.func.attr, len(call.args)) if isinstance(call.func, ast.Attribute) else None
        if imported.get(first, "") + dot + rest in _FUNCTIONS or method in _METHODS:
            name = f"{scope}: {ast.unparse(call)}"
            seen[name] += 1
            name += f" #{seen[name]}" if seen[name] > 1 else ""
            found.append(Deletion(name, call.lineno, (call.end_lineno, call.end_col_offset)))
    return found


def _imports(tree: ast.AST) -> Iterator[tuple[str, str]]:
    """Yields (local name, full name)."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from ((alias.asname or alias.name, alias.name) for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield from ((alias.asname or alias.name, f"{node.module}.{alias.name}") for alias in node.names)


def _calls(node: ast.AST, scope: str) -> Iterator[tuple[str, ast.Call]]:
    """Yields every call with the qualified name of the function around it."""
    if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
        scope = f"{scope}.{node.name}" if scope else node.name
    elif isinstance(node, ast.Call):
        yield scope, node
    for child in ast.iter_child_nodes(node):
        yield from _calls(child, scope)
