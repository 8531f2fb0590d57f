"""Files that only their owner may read: the key that the members of a cluster share, and others with secrets in them."""

import contextlib
import errno
import logging
import os
import re
import secrets
import stat
from collections.abc import Iterable, Sequence

from quorate.errors import UsageError

log = logging.getLogger(__name__)

KEY_MIN = 32
"""Characters of a key."""
_FILE_MAX = 1 << 16
_KEY = re.compile(r"[!-~]+")
_SECRET = re.compile(
    rb"^[^#\n]*?(?:(?:requirepass|masterauth|-pass\b|password|jaas\.config|secret|token|initial_management|credentials)"
    rb"(?!path|_file)[^\s=]*[ \t]*[ \t=][ \t]*\S|://[^\s:/]+:[^\s/]+@)|^user\b.*[ \t]>",
    re.IGNORECASE | re.MULTILINE,
)
"""A line that gives a password, in the configuration files of any service."""


def is_exposed(status: os.stat_result) -> bool:
    """Whether others than the owner may read or change the file. A group may read what belongs to root and not to this process: so it is given
    secrets by Kubernetes and by Debian's packages."""
    mode = stat.S_IMODE(status.st_mode)
    given = status.st_uid == 0 and os.geteuid() != 0
    return bool(mode & (0o037 if given else 0o077))


def describe_access_error(path: str, error: OSError) -> str:
    """Why a folder of ours cannot be used: the system's reason, and whose it is if that is why."""
    reason = (error.strerror or str(error)).lower()
    path = os.path.abspath(path)
    while error.errno == errno.EACCES:
        try:
            owner = os.stat(path).st_uid
        except OSError:
            # not there, or in a folder that hides it
            if path == os.path.dirname(path):
                break
            path = os.path.dirname(path)
            continue
        if owner == os.geteuid():
            break
        return f"{reason}: {path} belongs to {_user(owner)}, and this process runs as {_user(os.geteuid())}"
    return reason


def _user(number: int) -> str:
    # seldom needed, and start-up time counts
    import pwd

    try:
        return pwd.getpwuid(number).pw_name
    except KeyError:
        return f"user {number}"


class KeyFile:
    """The keys in a file, a line each: the first is this member's, any of them makes another one a member. Called, it gives those that
    the file has now.

    Raises UsageError at first; later mistakes are logged, and the keys stay as they are.
    """

    def __init__(self, path: str) -> None:
        self._path = path
        self._seen = self._fingerprint()
        self._keys = read_keys(path)

    def _fingerprint(self) -> tuple[int, ...]:
        """Changes when the file does."""
        try:
            status = os.stat(self._path)
        except OSError:
            return ()
        return status.st_mtime_ns, status.st_ctime_ns, status.st_ino

    def __call__(self) -> Sequence[bytes]:
        seen = self._fingerprint()
        if seen != self._seen:
            self._seen = seen
            try:
                self._keys = read_keys(self._path)
            except UsageError as error:
                log.error("the cluster's key stays as it was: %s", error)
            else:
                log.info("%s is read anew: the number of keys in it is %d", self._path, len(self._keys))
        return self._keys


def read_keys(path: str) -> Sequence[bytes]:
    """Raises UsageError, which says nothing of what is in the file."""
    try:
        with open(path, "rb") as file:
            status = os.fstat(file.fileno())
            data = file.read(_FILE_MAX)
    except FileNotFoundError:
        raise UsageError(
            f"{path} is missing: make the cluster's key with `quorate member key {path}`, or copy it from another member"
        ) from None
    except OSError as error:
        raise UsageError(f"{path} cannot be read: {(error.strerror or str(error)).lower()}") from None
    if is_exposed(status):
        mode = stat.S_IMODE(status.st_mode)
        raise UsageError(
            f"{path}: others than its owner may read or change the cluster's key (mode {mode:o}): chmod 600 {path}"
        )
    lines = [line.strip() for line in data.decode("ascii", "replace").splitlines()]
    keys = [line for line in lines if line and not line.startswith("#")]
    for number, key in enumerate(keys, 1):
        if len(key) < KEY_MIN or not _KEY.fullmatch(key):
            raise UsageError(
                f"{path}: key {number} of {len(keys)}: expected at least {KEY_MIN} visible ASCII characters, found {len(key)}"
            )
    if not keys:
        raise UsageError(f"{path}: expected a key, found none")
    return tuple([key.encode() for key in keys])


def make_key(path: str, keys: Sequence[bytes] = ()) -> None:
    """A new file with ``keys``, or with a new one. Raises UsageError if there is a file."""
    lines = [key.decode() for key in keys] or [secrets.token_hex(32)]
    try:
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        with open(descriptor, "w") as file:
            file.write("".join(f"{line}\n" for line in lines))
            file.flush()
            os.fsync(descriptor)
    except FileExistsError:
        raise UsageError(f"{path} is there already") from None
    except OSError as error:
        raise UsageError(f"{path} cannot be written: {(error.strerror or str(error)).lower()}") from None


def restrict_umask() -> None:
    """Of all that this process and its children make from now on, only the owner may read."""
    os.umask(os.umask(0o077) | 0o077)


def hide_arguments(values: Iterable[str]) -> None:
    """Overwrite these words of the command line in the process list, also behind ``--option=``. Nothing happens where the system forbids that."""
    hidden = {os.fsencode(value) for value in values}
    with (
        contextlib.suppress(OSError),
        open("/proc/self/stat", "rb") as status,
        open("/proc/self/mem", "r+b", 0) as memory,
    ):
        # arg_start and arg_end of proc_pid_stat(5)
        at, end = map(int, status.read().rpartition(b")")[2].split()[45:47])
        for word in os.pread(memory.fileno(), end - at, at).split(b"\0"):
            at += len(word) + 1
            for value in hidden & {word, word.partition(b"=")[2]}:
                os.pwrite(memory.fileno(), b"*" * len(value), at - 1 - len(value))


def switch_to_owner(folder: str) -> None:
    """Root gives up its rights for those of the folder's owner, or of that of the one it is to be made in: or else the owner's server could not open what is made there."""
    if os.geteuid() != 0:
        return
    folder = os.path.abspath(folder)
    while not os.path.isdir(folder):
        folder = os.path.dirname(folder)
    owner = os.stat(folder)
    os.setegid(owner.st_gid)
    os.seteuid(owner.st_uid)


def serve_privately(file: str) -> None:
    """For a server, before it writes anything: as ``restrict_umask`` and ``warn_of_passwords``."""
    restrict_umask()
    warn_of_passwords(file)


def warn_of_passwords(file: str) -> None:
    """In a configuration file that others may read."""
    try:
        with open(file, "rb") as opened:
            status = os.fstat(opened.fileno())
            if is_exposed(status) and status.st_mode & 0o044 and _SECRET.search(opened.read(1 << 20)):
                log.warning("%s has passwords in it, and others than its owner may read it: chmod 600 %s", file, file)
    except OSError:
        """Whoever needs the file tells what is wrong with it."""
