"""Generates a password for the Redis servers and the sentinels if ``--bind`` opens their ports to the network.

A client of Redis can write files as the server's user, with ``CONFIG SET dir`` or through replication. The sentinels
need the password too, because their clients can point them to another master, which then receives Redis's password.
"""

import os
import shlex
import sys
from typing import Final

from quorate.cluster.data_dir import DataFolder
from quorate.cluster.services.table import ADMIN, ClusterOptions, Security
from quorate.common.address import is_loopback
from quorate.errors import UsageError

FILE: Final = "redis.password"


def with_redis_password(options: ClusterOptions, folder: DataFolder) -> ClusterOptions:
    """Return ``options`` with the data folder's password, if the ports would be open without it. Raises UsageError."""
    security = options.security.get("sentinel", Security())
    without_own = [name for name in ("redis", "sentinel") if not options.settings.get(name, {}).get("requirepass")]
    if is_loopback(options.bind) or security.password or security.mutual or not without_own:
        return options
    if options.settings.get("redis", {}).get("protected-mode", "").lower() == "no":
        # The data folder keeps the setting, so it may come from an earlier start on loopback.
        sys.stderr.write(
            f"warning: because of redis.protected-mode=no, there is no password for {' and '.join(without_own)}, so "
            "other hosts can write files as your user. To get one, pass --unset redis.protected-mode.\n"
        )
        return options
    path = os.path.join(folder.path, FILE)
    if not os.path.lexists(path):
        folder.write_file(FILE, f"{os.urandom(16).hex()}\n")
    security = security._replace(users={ADMIN: _read(path)})
    sys.stderr.write(f"because of --bind, the password of {' and '.join(without_own)} is $(cat {shlex.quote(path)})\n")
    return options._replace(security={**options.security, "sentinel": security, "redis": security})


def _read(path: str) -> str:
    try:
        with open(path, encoding="ascii", errors="replace") as file:
            password = file.read(1024).strip()
    except OSError as error:
        raise UsageError(f"{path} cannot be read: {error.strerror}") from None
    if not (password.isascii() and password.isalnum()):
        raise UsageError(f"{path}: expected a password of letters and digits; remove the file to generate a new one")
    return password
