"""A pytest plugin that replaces a pinned original by its recorded responses, which cannot change between commits.

A test file wraps each original in an :class:`Original`, and its tests compare Quorate with ``original.responses(...)``.
The recordings of ``test_x.py`` are Python literals in ``recordings/test_x.txt`` beside it. The original runs only:

- with ``--originals=record`` (``make record``), which writes the recordings again;
- with ``--originals=check`` (``make test-originals``), which fails a test if the original differs from its recording;
- for the tests of ``make soak``, and with ``QUORATE_SEED``, because only the fixed seed has a recording.
"""

import ast
import re
from collections.abc import Callable, Generator, Iterator
from contextlib import AbstractContextManager, ExitStack
from functools import cached_property
from pathlib import Path
from typing import Any, TypeVar, cast

import pytest
from tests.support import soaking

Responses = TypeVar("Responses")

HEADER = "The responses of the pinned original, as Python literals. Do not edit: `make record` writes this file.\n"
WIDTH = 120
_SCALARS: tuple[type[Any], ...] = (int, float, str, bytes)
_RUNNING = pytest.StashKey[pytest.Item]()
_CALLS = pytest.StashKey[int]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--originals",
        choices=("replay", "record", "check"),
        default="replay",
        help="use the recorded responses of the originals, record them again, or check them against the originals",
    )


def pytest_itemcollected(item: pytest.Item) -> None:
    if "recording" in getattr(item, "fixturenames", ()):
        item.add_marker(pytest.mark.recorded)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    item.config.stash[_RUNNING] = item
    return (yield)


def _literal(value: Any) -> Any:
    """Return an equal value that consists of built-in types only. A named tuple becomes a tuple, for example."""
    if isinstance(value, dict):
        return {_literal(key): _literal(item) for key, item in value.items()}
    if isinstance(value, list):
        return list(map(_literal, value))
    if isinstance(value, tuple):
        return tuple(map(_literal, value))
    if value is None or isinstance(value, bool):
        return value
    for kind in _SCALARS:
        if isinstance(value, kind):
            return kind(value)
    # Sets are among the refused types, because their order would change with each recording.
    raise TypeError(f"cannot record {value!r}: expected a dict, list, tuple, string, bytes, number or None")


def _formatted(value: Any, indent: str = "") -> str:
    """Return a literal with one item per line if it is long. Unlike ``pprint``, this never splits a string."""
    text = repr(value)
    if len(indent + text) <= WIDTH or not isinstance(value, dict | list | tuple):
        return text
    inner = indent + "  "
    if isinstance(value, dict):
        items = [f"{key!r}: {_formatted(item, inner)}" for key, item in value.items()]
    else:
        items = [_formatted(item, inner) for item in value]
    return "\n".join([text[0], *(f"{inner}{item}," for item in items), indent + text[-1]])


class Recording:
    """The recorded responses for one test file. Each entry has the name of its test."""

    def __init__(self, config: pytest.Config, test_file: Path) -> None:
        self._config = config
        self._mode = config.getoption("originals")
        self._path = test_file.parent / "recordings" / f"{test_file.stem}.txt"
        _, *parts = re.split(r"^### (.*)\n", self._path.read_text() if self._path.exists() else "", flags=re.MULTILINE)
        self._entries = {name: text.strip() for name, text in zip(parts[::2], parts[1::2], strict=True)}
        self._recorded: dict[str, str] = {}

    def responses(self, live: Callable[[], Responses]) -> Responses:
        """Return the result of ``live``, or its recording. A test that calls this several times has several entries.

        Args:
            live: Gets the responses from the original. The result must be the same in each run, so it must not contain
                ports, paths, times or random IDs.
        """
        test = self._config.stash[_RUNNING]
        if soaking.seed() != soaking.FIXED_SEED or test.get_closest_marker("soak"):
            return live()
        call = test.stash[_CALLS] = test.stash.get(_CALLS, 0) + 1
        name = test.nodeid.partition("::")[2] + (f", call {call}" if call > 1 else "")
        if self._mode == "record":
            self._entries[name] = self._recorded[name] = _formatted(_literal(live()))
        if name not in self._entries:
            pytest.fail(f"{self._path} has no entry for {name}: run `make record ARGS={test.location[0]}`")
        recorded = cast(Responses, ast.literal_eval(self._entries[name]))
        if self._mode == "check":
            assert _literal(live()) == recorded, f"the original differs from {self._path}"
        return recorded

    def save(self) -> None:
        """Write what was recorded. A run of the whole file drops the entries of tests that no longer exist."""
        if not self._recorded:
            return
        selected = self._config.getoption("keyword") or any("::" in each for each in self._config.args)
        entries = self._entries if selected else self._recorded
        self._path.parent.mkdir(exist_ok=True)
        self._path.write_text("\n".join([HEADER, *(f"### {name}\n{text}\n" for name, text in entries.items())]))


class Original[Server](ExitStack):
    """An original server that starts when a test first needs live responses, and stops at the end of ``with``."""

    def __init__(self, recording: Recording, start: Callable[[], AbstractContextManager[Server]]) -> None:
        super().__init__()
        self._recording = recording
        self._start = start

    @cached_property
    def _server(self) -> Server:
        return self.enter_context(self._start())

    def responses(self, requests: Callable[[Server], Responses]) -> Responses:
        """Return what ``requests`` returns for the original. See :meth:`Recording.responses`."""
        return self._recording.responses(lambda: requests(self._server))


@pytest.fixture(scope="module")
def recording(request: pytest.FixtureRequest) -> Iterator[Recording]:
    """The recorded responses of the test's file."""
    found = Recording(request.config, request.path)
    yield found
    found.save()
