"""Keeps the result of a slow ``schema`` command, so that further runners and searches need not run it.

The result is a copy of the SQL servers' data directories. Unlike a dump, it is complete, and needs no client program.
"""

import hashlib
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

import msgpack

from quorate import __version__
from quorate.cluster.data_dir import copy_with_owners
from quorate.cluster.services.database import DATA, PASSWORD, cache_folder
from quorate.explore.services.store import Contents

_AGE_MAX: Final = 3600
"""The seconds for which a result is reused. The command may have stored times, such as the end of a sale."""
_AGE_OF_REMOVAL: Final = 24 * 3600
"""A running search may still need an older result for a further runner."""
_SHELL_VARIABLES: Final = ("_", "OLDPWD", "SHLVL")
_DESCRIPTION, _MEMBERS = "result.msgpack", "members"


class SchemaResult(NamedTuple):
    """What ``schema`` has left outside the data directories."""

    made_at: float
    databases: Sequence[Sequence[str]]
    """For each gateway, the databases to which the command has logged in."""
    stores: Mapping[str, Contents]
    """The keys of Redis."""


class SchemaCache:
    """The result of one scenario's ``schema``. Close it after use.

    Args:
        settings: Whatever decides the result, besides the environment and the files.
        files: Lists the files that the command may read.
        rebuilds: Whether to ignore the result of an earlier search.
    """

    def __init__(self, settings: object, files: Callable[[], Iterable[Path]], *, rebuilds: bool) -> None:
        self._settings, self._files = settings, files
        self._root = Path(cache_folder("schemas"))
        self._folder = self._root / self._key()
        self._is_private = False
        self._name: Path | None = None
        """The folder in which later searches look for a new result."""
        self.result: SchemaResult | None = None
        for old in self._root.glob("*"):
            with suppress(OSError):
                if time.time() - old.stat().st_mtime > _AGE_OF_REMOVAL:
                    shutil.rmtree(old)
        with suppress(OSError, ValueError):
            result = SchemaResult(
                *msgpack.unpackb((self._folder / _DESCRIPTION).read_bytes(), unicode_errors="surrogateescape")
            )
            if not rebuilds and 0 <= time.time() - result.made_at <= _AGE_MAX:
                self.result = result

    def _key(self) -> str:
        variables = sorted(item for item in os.environ.items() if item[0] not in _SHELL_VARIABLES)
        versions = []
        for path in sorted(self._files()):
            with suppress(OSError):
                status = path.stat()
                versions.append((str(path), status.st_size, status.st_mtime_ns, status.st_ctime_ns))
        return hashlib.sha256(ascii((__version__, self._settings, variables, versions)).encode()).hexdigest()

    @property
    def initial_data(self) -> str:
        """The ``ClusterDescription.initial_data`` with which SQL servers start from the result, if there is one."""
        return str(self._folder / _MEMBERS) if self.result else ""

    def keep(self, data_dir: str, members: Sequence[Path], result: SchemaResult, own_values: Iterable[str]) -> None:
        """Copy the data of stopped servers, unless it has one of the values that only their runner may use."""
        patterns = "\n".join(own_values).encode()
        search = ["grep", "-rqFf", "-", *(str(member / DATA) for member in members)]
        description = msgpack.packb(result, unicode_errors="surrogateescape")
        is_in_data = subprocess.run(search, input=patterns, env=os.environ | {"LC_ALL": "C"}).returncode != 1
        if is_in_data or any(pattern in description for pattern in patterns.split(b"\n")):
            return
        self._root.mkdir(mode=0o700, parents=True, exist_ok=True)
        named, self._folder, self._is_private = self._folder, Path(tempfile.mkdtemp(dir=self._root)), True
        for member in members:
            (target := self._folder / _MEMBERS / member.relative_to(os.path.realpath(data_dir))).mkdir(parents=True)
            copy_with_owners(map(str, [member / DATA, *member.glob(PASSWORD)]), str(target))
        (self._folder / _MEMBERS).chmod(os.stat(data_dir).st_mode)
        (self._folder / _DESCRIPTION).write_bytes(description)
        self.result = result
        self._name = named if named.name == self._key() else None

    def close(self) -> None:
        """Leave a new result to later searches, unless a file has changed while the command ran."""
        if not self._is_private:
            return
        if self.result and self._name:
            shutil.rmtree(self._name, ignore_errors=True)
            with suppress(OSError):  # Another search has been faster.
                self._folder.rename(self._name)
        shutil.rmtree(self._folder, ignore_errors=True)
