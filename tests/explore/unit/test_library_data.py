"""The evidence that only a library writes some data."""

from collections.abc import Sequence
from functools import partial
from pathlib import Path

import pytest

from quorate.explore.application.events import Event, Operation
from quorate.explore.application.workload import Point
from quorate.explore.common.data import Change, ChangeKind, DataEntry, EntryKind
from quorate.explore.explain import library_data
from quorate.explore.services import lua_scripts
from quorate.explore.stacks.frames import CallSite, Frame
from quorate.faults.request import Request, RequestOutcome

OWN, LIBRARY = CallSite((Frame("app.py", 1, "pay"),)), CallSite((), package_frames=(Frame("sessions.py", 1, "save"),))
SCRIPT = "local id = redis.call('INCR', KEYS[1])\nreturn id"


def write(keys: str, site: CallSite | None = None, script: str = "") -> Event:
    names = {"key": keys.split(), "script": [lua_scripts.learn(script.encode())] if script else []}
    request = Request("EVAL" if script else "SET", names, write=True)
    operation = Operation(Point.of("web", "redis", request), request, RequestOutcome(), is_effect=True, site=site)
    return Event("web", "redis", "", operation=operation)


def change(text: str) -> Change:
    kind, resource = text.split()
    return Change(
        ChangeKind(kind), DataEntry(EntryKind.RECORD if resource == "events" else EntryKind.KEY, resource, {})
    )


@pytest.mark.parametrize(
    ("writes", "damage", "is_excused"),
    [
        ([write("orders", OWN), write("session", LIBRARY)], "changed session", True),
        ([write("orders", OWN), write("session", LIBRARY), write("session", OWN)], "changed session", False),
        ([write("orders", OWN), write("session")], "changed session", False),
        ([write("orders", OWN), write("session", LIBRARY._replace(may_lack_callers=True))], "changed session", False),
        ([write("orders", LIBRARY)], "changed orders", False),
        ([write("orders", OWN), write("events", LIBRARY)], "missing events", False),
    ],
    ids=["a library", "the project too", "no stack", "lost callers", "no frame anywhere", "a message"],
)
def test_writes_without_a_frame_of_the_project(writes: Sequence[Event], damage: str, is_excused: bool) -> None:
    assert bool(library_data.without_frames(writes, [change(damage).entry])) is is_excused


ADD = write("counter events waiting", script=SCRIPT)


@pytest.mark.parametrize(
    ("writes", "damage", "excused"),
    [
        ([ADD], ["changed counter", "extra events", "changed job"], {"counter", "events", "job"}),
        ([ADD], ["changed counter", "extra job"], {"counter"}),
        ([ADD], ["missing events"], set()),
        ([ADD], ["changed counter", "extra events", "doubled waiting"], set()),
        ([ADD, write("counter")], ["changed counter", "changed job"], set()),
    ],
    ids=["bookkeeping", "a second job", "a lost record", "nothing is right", "a command too"],
)
def test_the_keys_of_a_script(writes: Sequence[Event], damage: list[str], excused: set[str], tmp_path: Path) -> None:
    is_foreign = partial(library_data.is_foreign_script, tmp_path)
    changed = ["counter", "events", "waiting", "job"]
    assert library_data.of_scripts(writes, list(map(change, damage)), changed, is_foreign) == excused


@pytest.mark.parametrize(
    ("writes", "is_library"),
    [
        ([write("waiting", OWN), write("waiting", LIBRARY)], True),
        ([ADD], True),
        ([write("waiting", OWN), write("session", LIBRARY)], False),
        ([write("waiting", LIBRARY)], False),
    ],
)
def test_polled_data_that_a_library_writes(writes: Sequence[Event], is_library: bool, tmp_path: Path) -> None:
    is_foreign = partial(library_data.is_foreign_script, tmp_path)
    assert library_data.is_library_queue(writes, ["waiting"], is_foreign) is is_library


@pytest.mark.parametrize(("path", "is_foreign"), [("src/App.java", False), ("node_modules/queue/add.js", True)])
def test_a_script_in_the_projects_files_is_not_a_librarys(path: str, is_foreign: bool, tmp_path: Path) -> None:
    (tmp_path / path).parent.mkdir(parents=True)
    (tmp_path / path).write_text('''"local id = " +\n "redis.call('INCR', KEYS[1])\\n" + "return id"''')
    assert library_data.is_foreign_script(tmp_path, lua_scripts.learn(SCRIPT.encode())) is is_foreign
    assert not library_data.is_foreign_script(tmp_path, "an unknown script")


def test_the_project_is_read_once_for_all_known_scripts(tmp_path: Path) -> None:
    own, foreign = lua_scripts.learn(b"return 'own script'"), lua_scripts.learn(b"return 'foreign script'")
    (tmp_path / "own.lua").write_text("return 'own script'")
    assert library_data.is_foreign_script(tmp_path, foreign)
    (tmp_path / "own.lua").unlink()
    assert not library_data.is_foreign_script(tmp_path, own)
