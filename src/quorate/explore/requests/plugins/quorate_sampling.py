"""Skips tests so that a large suite fits into the time for the recording, but samples all its files and routes.

A test's routes are read from its source, because they must be known before it runs. The order of the tests is kept.
"""

from __future__ import annotations

import ast
import inspect
import os
import textwrap
import zlib
from collections import Counter
from typing import Any, Iterator

import pytest

_VERBS = ("post", "put", "patch", "delete")
_WITHOUT_WRITES = 1000
"""The rank of the tests that do not seem to send a writing request, except for the first of a file."""
_MARGIN = 0.9

_started_at = os.times().elapsed  # Tests may freeze the other clocks.
_waiting: dict[str, tuple[int, int, int]] = {}
"""The sort key of each test that has not begun.

It consists of the number of earlier tests of its rarest route, the number of earlier tests with that rank in its file,
and a hash. Without the last two, the time would be used up by the files that come first in the alphabet.
"""
_durations: list[float] = []
skipped: list[str] = []


def routes_of(function: Any) -> set[tuple[str, ...]]:
    """Return the verb, and the words of the URL, for each call such as ``client.post(url)`` in a function."""
    try:
        nodes = list(ast.walk(ast.parse(textwrap.dedent(inspect.getsource(function)))))
    except (OSError, TypeError, SyntaxError):
        return set()
    values = {_name(node.targets[0]): node.value for node in nodes if isinstance(node, ast.Assign)}
    return {
        (node.func.attr, *_words(values.get(_name(node.args[0]), node.args[0])))
        for node in nodes
        if isinstance(node, ast.Call)
        and isinstance(node.func, ast.Attribute)
        and node.func.attr in _VERBS
        and node.args
    }


def _name(node: ast.AST) -> tuple[str, ...]:
    """Return the parts of a name such as ``self.url``, which are the same where it is read and where it is assigned."""
    return tuple(getattr(part, "id", getattr(part, "attr", "")) for part in ast.walk(node))


def _words(url: ast.AST) -> Iterator[str]:
    for node in ast.walk(url):
        if isinstance(node, ast.Attribute):
            yield node.attr
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            yield "".join(character for character in node.value.partition("?")[0] if not character.isdigit())


def pytest_collection_finish(session: pytest.Session) -> None:
    if not os.environ.get("QUORATE_TRAFFIC_SECONDS"):
        return
    seen: Counter[object] = Counter()
    for item in session.items:
        routes, file = routes_of(getattr(item, "function", None)), item.location[0]
        # Words such as self.url stand for another route in each file. A helper may send a file's requests.
        rank = min((seen[file, route] for route in routes), default=_WITHOUT_WRITES if seen[file] else 0)
        _waiting[item.nodeid] = rank, seen[file, rank], zlib.crc32(item.nodeid.encode(errors="replace"))
        seen.update([file, (file, rank), *((file, route) for route in routes)])


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    if item.nodeid not in _waiting:
        return
    rank = _waiting.pop(item.nodeid)
    remaining = _started_at + _MARGIN * float(os.environ["QUORATE_TRAFFIC_SECONDS"]) - os.times().elapsed
    mean = (1.0 + sum(_durations)) / (1 + len(_durations))
    if mean * (1 + sum(other < rank for other in _waiting.values())) > remaining:
        skipped.append(item.nodeid)
        pytest.skip("the time for recording is needed for other routes")


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Iterator[None]:
    is_writing = item.nodeid in _waiting and _waiting[item.nodeid][0] < _WITHOUT_WRITES
    started_at = os.times().elapsed
    yield
    if is_writing and item.nodeid not in skipped[-1:]:
        _durations.append(os.times().elapsed - started_at)
