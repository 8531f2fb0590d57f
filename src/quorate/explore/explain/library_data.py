"""Finds the data that only a library writes, such as a session, a log or the counters of a queue.

The evidence is the stacks of a replay, the text of a Redis script, or a heartbeat during a pause. None proves that the
data does not matter, so a difference in it is a doubt: see ``Tolerance.LIBRARY``.
"""

import re
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from quorate.explore.application.events import Event
from quorate.explore.application.sqlite_files import project_files, project_root
from quorate.explore.application.workload import Point
from quorate.explore.common.data import Change, ChangeKind, DataEntry, EntryKind
from quorate.explore.explain.graph import Access, history_of
from quorate.explore.judge.noise import is_named
from quorate.explore.services import lua_scripts

_SOURCE: Final = re.compile(r"\.(?:lua|py|java|kts?|scala|[cm]?[jt]s|go|rb|php|cs|rs|exs?|sh|xml|ya?ml|toml)$")
_QUOTING: Final = re.compile(r"\\.|\W")
"""The characters of a script that may be different in a string literal."""

_is_foreign: dict[tuple[Path, str], bool] = {}
"""The result of ``is_foreign_script`` for each folder and hash."""


def without_frames(events: Sequence[Event], entries: Iterable[DataEntry]) -> set[str]:
    """Return the tables and keys of these entries whose writes have stacks, but never a frame of the project."""
    own, others = _names_by_writer(events)
    stored = {entry.resource for entry in entries if not entry.kind.is_message}
    return {resource for resource in stored if is_named(resource, others) and not is_named(resource, own)}


def ends_before_project(events: Sequence[Event]) -> bool:
    """Return whether a run has statements of a library, but no write of the project, as after an early fault."""
    sites = [event.operation.site for event in events if event.operation and event.operation.site]
    return not _names_by_writer(events)[0] and any(site.is_of_library for site in sites)


def is_library_queue(events: Sequence[Event], queues: Collection[str], is_foreign: Callable[[str], bool]) -> bool:
    """Return whether a library writes some of the polled data by itself, so that it is not the user's own table."""
    scripts = [access for access in history_of(events) if _is_foreign_write(access, is_foreign)]
    names = _names_by_writer(events)[1].union(*(script.point.names for script in scripts))
    return any(is_named(resource, names) for resource in queues)


def _names_by_writer(events: Sequence[Event]) -> tuple[set[str], set[str]]:
    """Return the names of the writes with and without a frame of the project.

    If no write has such a frame, the search may not know the project's files, so a stack without one shows nothing.
    """
    accesses = [Access(0, event, event.operation, is_executed=False) for event in events if event.operation]
    located = [(access.point.names, access.operation.site) for access in accesses if access.writes]
    own = {name for names, site in located if site and site.frames for name in names}
    return own, {name for names, site in located if own and site and site.is_of_library for name in names}


def _is_foreign_write(access: Access, is_foreign: Callable[[str], bool]) -> bool:
    scripts = access.operation.request.names.get("script", ())
    return access.is_effect and access.command.startswith("EVAL") and all(map(is_foreign, scripts))


def of_scripts(
    events: Sequence[Event], changes: Sequence[Change], changed: Collection[str], is_foreign: Callable[[str], bool]
) -> set[str]:
    """Return the damaged keys that only a library's scripts write, if just a value differs or a log is longer.

    A key or a member that is missing or extra may be a lost or doubled job, so it does not count. The scripts must also
    have left one of the keys right that a fault-free run has ``changed``.
    """
    writes = [access for access in history_of(events) if access.is_effect and access.point.service == "redis"]
    own = [write for write in writes if not _is_foreign_write(write, is_foreign)]
    declared = {name for write in writes if write not in own for name in write.point.names}
    damaged = {change.entry.resource for change in changes}
    if not any(is_named(resource, declared) for resource in {*changed} - damaged):
        return set()

    def is_bookkeeping(change: Change) -> bool:
        entry = change.entry
        is_logged = entry.kind is EntryKind.RECORD and change.kind is not ChangeKind.MISSING
        is_other_value = entry.kind is EntryKind.KEY and change.kind is ChangeKind.CHANGED
        # A script may also write keys that it has not declared.
        is_theirs = is_named(entry.resource, declared) or (is_other_value and not own)
        is_own = any(is_named(entry.resource, write.point.names) for write in own)
        return (is_logged or is_other_value) and is_theirs and not is_own

    return damaged - {change.entry.resource for change in changes if not is_bookkeeping(change)}


def renewed_in_pause(events: Sequence[Event], changes: Sequence[Change], usual: Collection[Point]) -> set[str]:
    """Return the tables that differ only in the columns that a paused worker's heartbeat has set meanwhile.

    A heartbeat is a write outside any request that no fault-free run has, because the job is too short there.
    """
    marks = [index for index, event in enumerate(events) if event.fault]
    columns: dict[Point, set[str]] = {}
    for event in events[marks[0] + 1 : marks[-1]] if marks else ():
        operation, is_own = event.operation, event.sender == events[marks[0]].sender and not event.request
        if operation and operation.is_effect and is_own and operation.point not in usual:
            columns[operation.point] = set(re.findall(r"\w+", event.text.lower().partition(" where ")[0]))

    def is_renewal(change: Change) -> bool:
        names = [names for point, names in columns.items() if is_named(change.entry.resource, point.names)]
        return change.kind is ChangeKind.CHANGED and {name.lower() for name in change.columns} <= set().union(*names)

    damaged = {change.entry.resource for change in changes}
    return damaged - {change.entry.resource for change in changes if not is_renewal(change)}


def is_foreign_script(folder: Path, digest: str) -> bool:
    """Return whether a script is known, and no source file of the project around a folder has its longest line."""
    if digest in lua_scripts.sources and (folder, digest) not in _is_foreign:
        # Reading a large project takes seconds, so look for all scripts at once.
        lines = {
            other: max((_QUOTING.sub("", line) for line in source.split("\n")), key=len)
            for other, source in lua_scripts.sources.items()
        }
        absent = _absent_lines(project_root(folder), set(filter(None, lines.values())))
        _is_foreign.update({(folder, other): line in absent for other, line in lines.items()})
    return _is_foreign.get((folder, digest), False)


def _absent_lines(root: Path, lines: set[str]) -> set[str]:
    for path in project_files(root, (), lambda path: bool(_SOURCE.search(path))):
        with suppress(OSError):
            text = _QUOTING.sub("", (root / path).read_text(errors="replace"))
            lines = {line for line in lines if line not in text}
    return lines
