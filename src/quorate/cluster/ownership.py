"""Ensures that a command uses only a data folder that the user has created or adopted (``quorate up --adopt``).

The content of a data folder cannot be sanitized. It includes settings, links, the addresses of peers, health checks and
whole databases, and each of these can run a program or reach outside the folder. Quorate therefore reads nothing from
someone else's folder, and trusts everything in the user's own.

File ownership cannot distinguish the two, because the user also owns a cloned repository or an unpacked archive. Each
folder therefore contains a *seal*: a subdirectory with two proofs that the folder is the user's own. Either proof is
sufficient.

The first proof is the inode number and the change time of a file in the seal. The kernel chooses these values, so a
repository or an archive cannot forge them. This proof stays valid when the folder is moved, and it needs no home
directory, which a container may lack.

The second proof is the user's secret from ``$XDG_STATE_HOME/quorate``. It stays valid when the folder is copied or
restored. Git ignores the seal, so committing the folder does not publish the secret.

A Git checkout or pull can put someone else's files into a sealed folder, even if the folder is ignored. A folder is
therefore also refused while Git tracks a file in it.
"""

import fcntl
import os
import shlex
import shutil
import stat
from contextlib import suppress
from pathlib import Path
from typing import Final

from quorate.errors import UsageError
from quorate.runtime.disk.secret_files import describe_access_error, make_key

SEAL: Final = ".quorate.seal"
_PROOFS: Final = "proofs"
_ANCHOR: Final = ".gitignore"
"""The seal's file whose inode and change time are a proof."""
_PROOFS_BYTES_MAX: Final = 256
_PLACEHOLDERS: Final = (".gitignore", ".gitkeep")
"""The files that Git may track in a data folder. Nothing reads them."""


def state_folder() -> Path:
    """Return the per-user directory for the state that Quorate stores outside data folders."""
    return Path(os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state"), "quorate")


def require(folder: str) -> None:
    """Raise UsageError unless the user has created or adopted an existing folder, and Git tracks no file in it."""
    _require_private(folder)
    if not _is_sealed(Path(folder, SEAL)):
        raise UsageError(
            f"the data folder {folder} was not created by you on this machine, and its files can run programs; "
            f"name another with --data-dir, or if you trust it, start it once with `quorate up --adopt`"
        )
    _require_untracked(folder)


def claim(folder: str, temporary: bool) -> None:
    """Seal a folder if it is empty, and then check it with ``require``. Raises UsageError or OSError."""
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        # Lock the folder, because two commands may find it empty at the same time. NFS cannot lock a directory, so on
        # NFS one of the commands may be refused.
        with suppress(OSError):
            fcntl.flock(descriptor, fcntl.LOCK_EX)
        is_empty = set(os.listdir(folder)) <= {SEAL, "lost+found"}
        if is_empty and not _is_sealed(Path(folder, SEAL)):
            adopt(folder, temporary)
        require(folder)
    finally:
        os.close(descriptor)


def adopt(folder: str, temporary: bool = False) -> None:
    """Give a folder a new seal. Raises UsageError or OSError.

    The seal of a temporary folder omits the user's secret, which is needed only to recognize copies.
    """
    _require_private(folder)
    seal = Path(folder, SEAL)
    if seal.is_dir() and not seal.is_symlink():
        shutil.rmtree(seal)
    seal.unlink(missing_ok=True)
    seal.mkdir(0o700)
    make_key(str(seal / _ANCHOR), [b"*"])
    proofs = [_inode_proof(seal)]
    if not temporary:
        with suppress(OSError, UsageError):  # The secret exists already, or the user has no home directory.
            state_folder().mkdir(0o700, parents=True, exist_ok=True)
            make_key(str(state_folder() / "secret"))
        proofs += _read(state_folder() / "secret")
    make_key(str(seal / _PROOFS), proofs)


def _require_private(folder: str) -> None:
    """Raise UsageError if another user could replace a folder's entries.

    A folder that root owns is accepted, because root owns most mounted volumes and can change any folder anyway.
    """
    try:
        status = os.stat(folder)
    except OSError as error:
        raise UsageError(f"the data folder {folder} cannot be used: {describe_access_error(folder, error)}") from None
    if status.st_uid not in (os.geteuid(), 0):
        problem, remedy = f"belongs to user {status.st_uid}", f"chown -R {os.geteuid()}"
    elif status.st_mode & stat.S_IWOTH:
        problem, remedy = "can be changed by all users", "chmod -R o-w"
    else:
        return
    raise UsageError(
        f"the data folder {folder} {problem}, and its files can run programs; name another with --data-dir, "
        f"or if you trust it, run `{remedy} {shlex.quote(folder)}` and start it once with `quorate up --adopt`"
    )


def _require_untracked(folder: str) -> None:
    """Raise UsageError if a repository around the folder tracks a file in it."""
    path = Path(folder).resolve()
    # Find the repositories without Git's help. Git would stop searching at files that look like a bare repository, and
    # an untrusted branch can add such files.
    work_trees = [parent for parent in (path, *path.parents) if os.path.exists(parent / ".git")]
    for work_tree in work_trees:
        for name in _tracked_files(work_tree, path):
            if os.path.basename(name) not in _PLACEHOLDERS:
                raise UsageError(
                    f"Git tracks {name!r} in the data folder {folder}, so it may be a stranger's, and it can run "
                    f"programs; name another folder with --data-dir, or if you trust all its files, run "
                    f"`git rm -r --cached {shlex.quote(str(path))}`"
                )


def _tracked_files(work_tree: Path, folder: Path) -> list[str]:
    """Return the files of ``folder`` in Git's index. There are none if Git is missing or refuses the repository."""
    import subprocess  # Imported here, so that commands start faster.

    # Inside a Git hook, the GIT_* variables would point to a different index.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
    # The repository's configuration must run no program, either as a transport or as a file monitor.
    environment["GIT_ALLOW_PROTOCOL"] = ""
    pattern = f":(literal,icase){folder.relative_to(work_tree)}"
    command = ["git", "-C", str(work_tree), "-c", "core.fsmonitor=", "ls-files", "-z", "--", pattern]
    try:
        listed = subprocess.run(command, env=environment, stdin=subprocess.DEVNULL, capture_output=True, check=False)
    except OSError:
        return []
    names = os.fsdecode(listed.stdout).split("\0")[:-1]
    # The pattern ignores case, so keep only the files that really are in the folder. Whether ``Data`` and ``data`` are
    # the same folder depends on the file system.
    depth = len(folder.relative_to(work_tree).parts)
    return [name for name in names if _is_same(work_tree.joinpath(*name.split("/")[:depth]), folder)]


def _is_same(path: Path, folder: Path) -> bool:
    return os.path.exists(path) and path.samefile(folder)


def _is_sealed(seal: Path) -> bool:
    try:
        # Refuse symbolic links, which could point to the seal of another folder, or to the secret itself.
        for path, has_type in ((seal, stat.S_ISDIR), (seal / _PROOFS, stat.S_ISREG)):
            status = path.lstat()
            if not has_type(status.st_mode) or status.st_uid != os.geteuid():
                return False
        proofs = set(_read(seal / _PROOFS))
        return not proofs.isdisjoint(_read(state_folder() / "secret")) or _inode_proof(seal) in proofs
    except OSError:
        return False


def _inode_proof(seal: Path) -> bytes:
    status = (seal / _ANCHOR).lstat()
    return b"%d:%d" % (status.st_ino, status.st_ctime_ns)


def _read(path: Path) -> list[bytes]:
    """Return the proofs in a file, or none if it cannot be read."""
    try:
        with path.open("rb") as file:
            return file.read(_PROOFS_BYTES_MAX).split()
    except OSError:
        return []
