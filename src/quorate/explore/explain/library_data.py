"""Finds the data that only a library writes, such as a session, a log or the counters of a queue.

There are two kinds of evidence: the stacks of a replay, and the text of a Redis script. Neither proves that the data
does not matter, so a difference in it is a doubt: see ``Tolerance.LIBRARY``.
"""

import re
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final

from quorate.explore.application.events import Event
from quorate.explore.application.sqlite_files import project_files, project_root
from quorate.explore.common.data import Change, ChangeKind, EntryKind
from quorate.explore.explain.graph import Access, history_of
from quorate.explore.judge.noise import is_named
from quorate.explore.services import lua_scripts

_SOURCE: Final = re.compile(r"\.(?:lua|py|java|kts?|scala|[cm]?[jt]s|go|rb|php|cs|rs|exs?|sh|xml|ya?ml|toml)$")
_QUOTING: Final = re.compile(r"\\.|\W")
"""The characters of a script that may be different in a string literal."""


def without_frames(events: Sequence[Event], changes: Sequence[Change]) -> set[str]:
    """Return the damaged tables and keys whose writes have stacks, but never a frame of the project.

    There are none unless another write has such a frame, because the search may not know the project's files.
    """
    accesses = [Access(0, event, event.operation, is_executed=False) for event in events if event.operation]
    writes = [access.operation for access in accesses if access.writes]
    located = [(write.point.names, write.site.frames) for write in writes if write.site]
    own = {name for names, frames in located if frames for name in names}
    others = {name for names, _ in located for name in names} - own
    stored = {change.entry.resource for change in changes if not change.entry.kind.is_message}
    return {resource for resource in stored if own and is_named(resource, others) and not is_named(resource, own)}


def of_scripts(
    events: Sequence[Event], changes: Sequence[Change], changed: Collection[str], is_foreign: Callable[[str], bool]
) -> set[str]:
    """Return the damaged keys that only a library's scripts write, if just a value differs or a log is longer.

    A key or a member that is missing or extra may be a lost or doubled job, so it does not count. The scripts must also
    have left one of the keys right that a fault-free run has ``changed``.
    """

    def is_script_of_library(write: Access) -> bool:
        scripts = write.operation.request.names.get("script", ())
        return bool(scripts) and write.command.startswith("EVAL") and all(map(is_foreign, scripts))

    writes = [access for access in history_of(events) if access.is_effect and access.point.service == "redis"]
    own = [write for write in writes if not is_script_of_library(write)]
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


@cache
def is_foreign_script(folder: Path, digest: str) -> bool:
    """Return whether a script is known, and no source file of the project around a folder has its longest line."""
    line = max((_QUOTING.sub("", line) for line in lua_scripts.sources.get(digest, "").split("\n")), key=len)
    root = project_root(folder)
    for path in project_files(root, (), lambda path: bool(_SOURCE.search(path))):
        with suppress(OSError):
            if line in _QUOTING.sub("", (root / path).read_text(errors="replace")):
                return False
    return bool(line)
