"""A container's virtual file system, and the checks that keep a compose file from reading outside its project.

A path in a compose file is never passed directly to a server. It is looked up here, among the mounts and the files that
the container's script has written, and the server gets a copy of the file. So nothing writes to the project, and unused
mounts are not copied. Also, ``Project.check`` sees every file that is read, after its symbolic links are resolved.
"""

import os
import posixpath
import re
from collections.abc import Collection
from enum import StrEnum
from pathlib import Path, PurePosixPath
from typing import Final, NamedTuple

from quorate.cluster import ownership
from quorate.cluster.compose.text import Origin
from quorate.common import user_files
from quorate.errors import ConfigError

_NEVER: Final = "no compose file may read it, even with --compose-allow; mount a copy of what the server needs"


class Permission(StrEnum):
    """The values of ``--compose-allow``: what a file may do only if the user trusts it."""

    FILES = "files"
    """Read files outside the project. Kafka may use config providers, which can read any file."""
    NETWORK = "network"
    """Make servers contact other addresses than those of the file's members.

    For example, Consul's checks, watches and recursors, and Kafka's JWKS URL, may point to other hosts. Without this
    permission, such settings are refused, and the running servers can resolve and reach only each other.
    """
    PROGRAMS = "programs"
    """Use settings and SQL that can run programs on this machine, or that are not known to be safe.

    * Sentinel may run scripts, and Consul may run scripts in its checks and watches.
    * Redis may load modules and enable the ``DEBUG`` command.
    * MySQL and MariaDB may run init files. These run as the root account, which can write files as the user.
    * The PostgreSQL user becomes a superuser, and init files may use any of psql's backslash commands.
    * Redis and the SQL databases may use a setting even if Quorate does not know whether it is safe.
    """

    @property
    def hint(self) -> str:
        return f"if you trust the file, pass --compose-allow {self}"


class Project(NamedTuple):
    """The folders from which compose files may read, and what else the user allows."""

    folders: Collection[Path]
    permissions: Collection[Permission] = ()
    services: Collection[str] = ()
    """The names of the files' services, including those that are left out."""

    def check(self, path: Path, origin: Origin) -> None:
        """Raise ConfigError if the line at ``origin`` may not read ``path``."""
        real = Path(os.path.realpath(path))
        if any(part.lower() == ".git" for part in (*path.parts, *real.parts)):
            raise origin.error(f"{real} belongs to Git, so {_NEVER}")
        is_data = any(os.path.lexists(folder / ownership.SEAL) for folder in (real, *real.parents))
        if is_data or real.is_relative_to(ownership.state_folder().resolve()):
            raise origin.error(f"{real} is Quorate's own data, so {_NEVER}")
        if Permission.FILES not in self.permissions and not any(map(real.is_relative_to, self.folders)):
            raise origin.error(f"{real} is outside the project; {Permission.FILES.hint}")

    def read(self, path: Path, origin: Origin, limit: int = user_files.DATA_BYTES) -> bytes:
        """Return the content of a file that the line at ``origin`` names. Raises ConfigError."""
        self.check(path, origin)
        if os.path.exists(path) and not os.path.isfile(path):
            raise origin.error(f"{path} cannot be read, expected a regular file")
        try:
            return user_files.read_bytes(path, limit)
        except ConfigError as error:
            raise origin.error(f"{path}: {error.reason}") from None

    def read_text(self, path: Path, origin: Origin) -> str:
        return user_files.decode(self.read(path, origin, user_files.SETTINGS_BYTES), str(path), any_bytes=True)


def project_folder(file: Path) -> Path:
    """Return the project folder of a compose file, which is the Git repository that contains it.

    Outside a repository, it is the working directory if the file is below it, and otherwise the file's own folder.
    """
    own = file.parent.resolve()
    # The home directory does not count as a project, even if it is a repository.
    candidates = [folder for folder in (own, *own.parents) if not Path.home().resolve().is_relative_to(folder)]
    for folder in candidates:
        if (folder / ".git").exists():
            return folder
    return Path.cwd() if Path.cwd() in candidates else own


class MissingFileError(ConfigError):
    """A setting names a file that the container does not have."""

    def __init__(self, path: str) -> None:
        super().__init__(f"{path} is not in the container; mount it from the project")
        self.path = path


class Mount(NamedTuple):
    """The origin of a path: a file or folder of this machine, a file's content, or None for a deleted file."""

    source: Path | bytes | None
    origin: Origin


class Files:
    """The files of one container, without those of its image. Relative paths start at ``working_dir``."""

    def __init__(self, project: Project) -> None:
        self.working_dir = "/"
        self._project = project
        self._mounts: dict[str, Mount] = {}

    def absolute(self, path: str) -> str:
        """Return a path with one leading slash and no ``..``, so that it stays below any root."""
        return "/" + posixpath.normpath(posixpath.join(self.working_dir, path)).lstrip("/")

    def mount(self, path: str, mount: Mount) -> None:
        self._mounts[self.absolute(path)] = mount

    def copy_into(self, target: str, name: str, mount: Mount) -> None:
        """Copy the file ``name`` to ``target``, as ``cp`` and ``COPY`` do.

        Quorate does not know whether ``target`` is a folder in the image, so the file appears both as ``target`` and
        inside of it.
        """
        is_folder = isinstance(mount.source, Path) and os.path.isdir(mount.source)
        if is_folder or not target.endswith(("/", ".", ".d")):
            self.mount(target, mount)
        if not is_folder and not re.search(r"\.\w\w+$", target):
            self.mount(posixpath.join(target, name), mount)

    def find(self, path: str) -> Mount:
        """Return the origin of a path, according to the innermost mount that contains it."""
        full_path = PurePosixPath(self.absolute(path))
        for target in (full_path, *full_path.parents):
            mount = self._mounts.get(str(target))
            if mount is not None and target == full_path:
                return mount
            if mount is not None and isinstance(mount.source, Path):
                return Mount(mount.source / full_path.relative_to(target), mount.origin)
        return Mount(None, Origin(path))

    def is_file(self, path: str) -> bool:
        source = self.find(path).source
        return os.path.isfile(source) if isinstance(source, Path) else source is not None

    def is_folder(self, path: str) -> bool:
        """Return whether a path is known to be a folder. Folders that exist only in the image are not known."""
        source, prefix = self.find(path).source, posixpath.join(self.absolute(path), "")
        if isinstance(source, Path) and os.path.isdir(source):
            return True
        return not self.is_file(path) and any(
            each.startswith(prefix) for each in [*self._mounts, f"{self.working_dir}/"]
        )

    def children(self, path: str) -> list[str]:
        """Return the sorted paths of the files in a folder. Raises ConfigError."""
        folder = self.absolute(path)
        found = {target for target in self._mounts if posixpath.dirname(target) == folder and target != folder}
        source, origin = self.find(folder)
        if isinstance(source, Path) and os.path.isdir(source):
            self._project.check(source, origin)
            found.update(posixpath.join(folder, each.name) for each in source.glob("*"))
        return sorted(filter(self.is_file, found))

    def read(self, path: str) -> bytes:
        """Return a file's content. Raises ConfigError."""
        source, origin = self.find(path)
        if source is None:
            raise MissingFileError(path)
        return source if isinstance(source, bytes) else self._project.read(source, origin)

    def read_text(self, path: str, *, any_bytes: bool = True) -> str:
        """Return a file's text. The servers' own formats have no encoding, so ``any_bytes`` is the default."""
        return user_files.decode(self.read(path), self.absolute(path), any_bytes=any_bytes)

    def origin(self, path: str, line: int | None) -> Origin:
        """Map a line of a file in the container to the place on this machine where the user can edit it."""
        source, origin = self.find(path)
        return Origin(os.path.normpath(source), line) if isinstance(source, Path) else origin
