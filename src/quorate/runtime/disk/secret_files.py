"""Files that only their owner may read: the cluster key, and configuration files that contain secrets."""

import errno
import logging
import os
import pwd
import re
import stat
from collections.abc import Iterable, Sequence

from quorate.errors import UsageError
from quorate.runtime.process import syscalls

log = logging.getLogger(__name__)

KEY_MIN = 32
"""The minimum length of a key, in characters."""
_FILE_MAX = 1 << 16
_KEY = re.compile(r"[!-~]+")
_SECRET = re.compile(
    rb"^[^#\n]*?(?:(?:requirepass|masterauth|-pass\b|password|jaas\.config|keystore\.key\b|secret|token"
    rb"|initial_management|credentials)"
    rb"(?!path|_file)[^\s=]*[ \t]*[ \t=][ \t]*\S|://[^\s:/]+:[^\s/]+@)|^user\b.*[ \t]>",
    re.IGNORECASE | re.MULTILINE,
)
"""Matches a line that sets a password, in the configuration file of any service."""


def is_exposed(status: os.stat_result) -> bool:
    """Return whether users other than the owner may read or write the file.

    Group read access is allowed if root owns the file and this process is not root. Kubernetes and Debian packages
    provide secrets in that way.
    """
    mode = stat.S_IMODE(status.st_mode)
    provided_by_root = status.st_uid == 0 and os.geteuid() != 0
    return bool(mode & (0o037 if provided_by_root else 0o077))


def describe_access_error(path: str, error: OSError) -> str:
    """Describe why a directory cannot be used: the system's error, and its owner if that is the cause."""
    reason = (error.strerror or str(error)).lower()
    path = os.path.abspath(path)
    while error.errno == errno.EACCES:
        try:
            owner = os.stat(path).st_uid
        except OSError:
            # The path does not exist, or its parent directory hides it.
            if path == os.path.dirname(path):
                break
            path = os.path.dirname(path)
            continue
        if owner == os.geteuid():
            break
        return f"{reason}: {path} belongs to {_user(owner)}, and this process runs as {_user(os.geteuid())}"
    return reason


def _user(number: int) -> str:
    try:
        return pwd.getpwuid(number).pw_name
    except KeyError:
        return f"user {number}"


class KeyFile:
    """A cluster key file that is reloaded when it changes. Calling the object returns the current keys.

    The file has one key per line. This member uses the first, and accepts any of them from other members.

    An invalid file raises UsageError at construction. Later errors are logged, and the old keys stay in use.
    """

    def __init__(self, path: str) -> None:
        self._path = path
        self._seen = self._fingerprint()
        self._keys = read_keys(path)

    def _fingerprint(self) -> tuple[int, ...]:
        """Return a value that changes when the file does."""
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
                log.error("the cluster key was not reloaded: %s", error)
            else:
                log.info("reloaded %s; number of keys: %d", self._path, len(self._keys))
        return self._keys


def read_keys(path: str) -> Sequence[bytes]:
    """Read the keys from a key file. Raises UsageError, whose message never contains the file's content."""
    try:
        with open(path, "rb") as file:
            status = os.fstat(file.fileno())
            data = file.read(_FILE_MAX)
    except FileNotFoundError:
        raise UsageError(
            f"{path} is missing: create the cluster's key with `quorate member key {path}`, or copy it from another "
            "member"
        ) from None
    except OSError as error:
        raise UsageError(f"{path} cannot be read: {(error.strerror or str(error)).lower()}") from None
    if is_exposed(status):
        mode = stat.S_IMODE(status.st_mode)
        raise UsageError(
            f"{path}: users other than its owner may read or change the cluster's key (mode {mode:o}): chmod 600 {path}"
        )
    lines = [line.strip() for line in data.decode("ascii", "replace").splitlines()]
    keys = [line for line in lines if line and not line.startswith("#")]
    for number, key in enumerate(keys, 1):
        if len(key) < KEY_MIN or not _KEY.fullmatch(key):
            raise UsageError(
                f"{path}: key {number} of {len(keys)}: expected at least {KEY_MIN} visible ASCII characters, found "
                f"{len(key)}"
            )
    if not keys:
        raise UsageError(f"{path}: expected a key, found none")
    return tuple([key.encode() for key in keys])


def make_key(path: str, keys: Sequence[bytes] = ()) -> None:
    """Create a key file with ``keys``, or with one new random key. Raises UsageError if the file exists."""
    lines = [key.decode() for key in keys] or [os.urandom(32).hex()]
    try:
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        with open(descriptor, "w") as file:
            file.write("".join(f"{line}\n" for line in lines))
            file.flush()
            syscalls.fsync(descriptor)
    except FileExistsError:
        raise UsageError(f"{path} already exists") from None
    except OSError as error:
        raise UsageError(f"{path} cannot be written: {(error.strerror or str(error)).lower()}") from None


def restrict_umask() -> None:
    """Make all files that this process and its children create from now on accessible only to their owner."""
    os.umask(os.umask(0o077) | 0o077)


def hide_arguments(values: Iterable[str]) -> None:
    """Overwrite these command-line arguments in the process list, even where they appear as ``--option=value``.

    Do nothing if the system forbids it.
    """
    syscalls.overwrite_arguments({os.fsencode(value) for value in values})


def switch_to_owner(folder: str) -> None:
    """If running as root, switch to the owner of ``folder`` or of its nearest existing ancestor.

    Otherwise the owner's server could not open the files that are created there.
    """
    if os.geteuid() != 0:
        return
    folder = os.path.abspath(folder)
    while not os.path.isdir(folder):
        folder = os.path.dirname(folder)
    owner = os.stat(folder)
    os.setegid(owner.st_gid)
    os.seteuid(owner.st_uid)


def serve_privately(file: str) -> None:
    """Restrict the umask and warn about exposed passwords. A server calls this before it writes anything."""
    restrict_umask()
    warn_of_passwords(file)


def warn_of_passwords(file: str) -> None:
    """Log a warning if a configuration file contains passwords and other users can read it."""
    try:
        with open(file, "rb") as opened:
            status = os.fstat(opened.fileno())
            if is_exposed(status) and status.st_mode & 0o044 and _SECRET.search(opened.read(1 << 20)):
                log.warning(
                    "%s contains passwords, and users other than its owner may read it: chmod 600 %s", file, file
                )
    except OSError:
        """The code that needs the file reports the error."""
