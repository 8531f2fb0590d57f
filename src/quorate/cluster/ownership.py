"""The one rule for data folders: a command uses only a folder that its user has created or adopted.

A folder's content cannot be made harmless. It has settings, links, the addresses of peers, health checks and whole
databases, and each of them can run a program or reach beyond the folder. So nothing in a stranger's folder is read,
and everything in the user's own is trusted.

File ownership does not tell them apart, because a clone or an unpacked archive belongs to the user too. A folder
therefore has a seal with two proofs, either of which is enough:

- The inode and the change time of one of the seal's files. The kernel chooses them, so no repository or archive can
  bring them along. They outlast a move, and need no home directory, which a container may lack.
- The user's secret from ``$XDG_STATE_HOME/quorate``. It outlasts a copy and a restore. Git ignores the seal, so a
  folder that is committed does not publish the secret.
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


def state_folder() -> Path:
    """Return the user's folder for what Quorate keeps outside all data folders."""
    return Path(os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state"), "quorate")


def require(folder: str) -> None:
    """Raise UsageError unless the user has created or adopted an existing folder."""
    _require_private(folder)
    if not _is_sealed(Path(folder, SEAL)):
        raise UsageError(
            f"the data folder {folder} was not created by you on this machine, and its files can run programs; "
            f"name another with --data-dir, or if you trust it, start it once with `quorate up --adopt`"
        )


def claim(folder: str, temporary: bool) -> None:
    """Seal a folder if it is empty, and otherwise ``require`` it. Raises UsageError or OSError."""
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        # Two starts may find the same empty folder. NFS cannot lock a directory, and one of them may then be refused.
        with suppress(OSError):
            fcntl.flock(descriptor, fcntl.LOCK_EX)
        is_empty = set(os.listdir(folder)) <= {SEAL, "lost+found"}
        if is_empty and not _is_sealed(Path(folder, SEAL)):
            adopt(folder, temporary)
        require(folder)
    finally:
        os.close(descriptor)


def adopt(folder: str, temporary: bool = False) -> None:
    """Give a folder a new seal. A temporary one needs no proof for copies. Raises UsageError or OSError."""
    _require_private(folder)
    seal = Path(folder, SEAL)
    if seal.is_dir() and not seal.is_symlink():
        shutil.rmtree(seal)
    seal.unlink(missing_ok=True)
    seal.mkdir(0o700)
    make_key(str(seal / _ANCHOR), [b"*"])
    proofs = [_place(seal)]
    if not temporary:
        with suppress(OSError, UsageError):  # The secret exists already, or the user has no home directory.
            state_folder().mkdir(0o700, parents=True, exist_ok=True)
            make_key(str(state_folder() / "secret"))
        proofs += _read(state_folder() / "secret")
    make_key(str(seal / _PROOFS), proofs)


def _require_private(folder: str) -> None:
    """Raise UsageError if another user could replace a folder's entries. Root, who owns most volumes, always can."""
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


def _is_sealed(seal: Path) -> bool:
    try:
        # A link could borrow the seal of another folder, or the secret itself.
        for path, has_type in ((seal, stat.S_ISDIR), (seal / _PROOFS, stat.S_ISREG)):
            status = path.lstat()
            if not has_type(status.st_mode) or status.st_uid != os.geteuid():
                return False
        proofs = set(_read(seal / _PROOFS))
        return not proofs.isdisjoint(_read(state_folder() / "secret")) or _place(seal) in proofs
    except OSError:
        return False


def _place(seal: Path) -> bytes:
    status = (seal / _ANCHOR).lstat()
    return b"%d:%d" % (status.st_ino, status.st_ctime_ns)


def _read(path: Path) -> list[bytes]:
    """Return the proofs in a file, or none if it cannot be read."""
    try:
        with path.open("rb") as file:
            return file.read(_PROOFS_BYTES_MAX).split()
    except OSError:
        return []
