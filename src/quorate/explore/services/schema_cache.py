"""Keeps the result of a slow ``schema`` command, so that further runners and searches need not run it.

The result is a copy of the SQL servers' data directories. Unlike a dump, it is complete, and needs no client program.

Each runner runs the command itself if a copy could be incomplete: for example, if the command uses Kafka, changes a
server's settings, writes to ``$SCRATCH`` or stores ``$WEB``.
"""

import fcntl
import hashlib
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple

import msgpack

from quorate import __version__
from quorate.cluster.data_dir import copy_with_owners
from quorate.cluster.services.database import DATA, PASSWORD, cache_folder
from quorate.explore.services.store import Contents

_AGE_MAX: Final = 3600
"""The seconds for which a result is reused. The command may have stored times, such as the end of a sale."""
_FILES_MAX: Final = 200_000
"""With this many files, changes are not looked for, so a result serves only its own search."""
_SHELL_VARIABLES: Final = ("_", "OLDPWD", "SHLVL")
_DESCRIPTION, _MEMBERS = "result.msgpack", "members"


class SchemaResult(NamedTuple):
    """The part of a result of ``schema`` that the data directories do not hold."""

    made_at: float
    databases: Sequence[Sequence[str]]
    """For each gateway, the databases to which the command has logged in."""
    stores: Mapping[str, Contents]
    """The keys of Redis."""


class SchemaCache:
    """The result of one scenario's ``schema``. Close it after use.

    Each result has a folder of its own, whose data never changes. A search locks the folder that it uses.

    Args:
        settings: Whatever decides the result, besides the environment and the files.
        files: Lists the files that the command may read.
        rebuilds: Whether to ignore the result of an earlier search.
    """

    def __init__(self, settings: object, files: Callable[[], Iterable[Path]], *, rebuilds: bool) -> None:
        self._settings, self._files = settings, files
        self._root = Path(cache_folder("schemas"))
        self._folder, self._first_key, self._cleanup = self._root, self._key(), ExitStack()
        self.result: SchemaResult | None = None
        for folder in self._root.glob("*"):
            with suppress(OSError, ValueError):
                if time.time() - folder.stat().st_mtime > _AGE_MAX:
                    with _locked(folder, fcntl.LOCK_EX):
                        shutil.rmtree(folder)
                elif folder.name.startswith(self._first_key) and rebuilds:
                    (folder / _DESCRIPTION).unlink()
                elif folder.name.startswith(self._first_key):
                    self._adopt(folder)

    def _adopt(self, folder: Path) -> None:
        self._cleanup.enter_context(_locked(folder, fcntl.LOCK_SH))
        result = SchemaResult(*msgpack.unpackb((folder / _DESCRIPTION).read_bytes(), unicode_errors="surrogateescape"))
        if 0 <= time.time() - result.made_at <= _AGE_MAX:
            self._folder, self.result = folder, result

    def _key(self) -> str:
        variables = sorted(item for item in os.environ.items() if item[0] not in _SHELL_VARIABLES)
        versions, files = [], sorted(map(str, islice(self._files(), _FILES_MAX)))
        if len(files) == _FILES_MAX:
            return os.urandom(32).hex()
        for path in files:
            with suppress(OSError):
                status = os.stat(path)
                versions.append((path, status.st_size, status.st_mtime_ns, status.st_ctime_ns))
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
        self._folder = Path(tempfile.mkdtemp(prefix=f"{self._first_key}.", dir=self._root))
        self._cleanup.enter_context(_locked(self._folder, fcntl.LOCK_SH))
        with ExitStack() as removal:
            removal.callback(shutil.rmtree, self._folder, ignore_errors=True)
            for member in members:
                target = self._folder / _MEMBERS / member.relative_to(os.path.realpath(data_dir))
                target.mkdir(parents=True)
                copy_with_owners(map(str, [member / DATA, *member.glob(PASSWORD)]), str(target))
            (self._folder / _MEMBERS).chmod(os.stat(data_dir).st_mode)
            if self._key() == self._first_key:
                (self._folder / _DESCRIPTION).write_bytes(description)
                removal.pop_all()
            else:  # A file has changed while the command ran, so the result is only for this search.
                self._cleanup.push(removal.pop_all())
        self.result = result

    def close(self) -> None:
        self._cleanup.close()


@contextmanager
def _locked(folder: Path, mode: int) -> Iterator[None]:
    """Lock a folder, or raise OSError at once."""
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, mode | fcntl.LOCK_NB)
        yield
    finally:
        os.close(descriptor)
