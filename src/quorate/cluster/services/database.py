"""The code that the entries of PostgreSQL and MySQL in the service table share."""

import functools
import os

from quorate.cluster import launcher
from quorate.cluster.services.table import HOST, MemberLayout
from quorate.errors import UsageError

DATABASES = {"postgres": "PostgreSQL", "mysql": "MySQL"}
"""The services that run a single installed database server, each with the product name to use in messages."""
ARGUMENTS = "arguments.json"
"""The file with the settings for the server's command line, which overrides its configuration files."""
DATA, PASSWORD = "data", "password"
"""Entries of the member's directory. ``DATA`` exists only once it is complete."""
NEW = f"{DATA}.new"
"""The directory in which the data is created. The next creation deletes what is left there."""
CREATION = "creation.json"
"""The file with the member's ``Database``."""
CLOCK_SHIFT = "clock-shift"
"""The file that says how many seconds ahead the server's clock runs after its next start. This needs libfaketime."""


def cache_folder(name: str) -> str:
    """Return the folder of a product, such as ``mysql``, in the user's cache. It may contain a downloaded server."""
    return os.path.join(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache"), "quorate", name)


def server_port(layout: MemberLayout) -> int:
    """Return the port of the server itself, which is behind the proxy if there is one."""
    return layout.ports["backend" if layout.options.faults else "server"]


def proxy(service: str, layout: MemberLayout) -> list[str]:
    """Return the command of the proxy that applies fault rules on the client port, or [] if faults are disabled."""
    if not layout.options.faults:
        return []
    ports = layout.ports
    return launcher.python("quorate.faults.proxy", service, str(ports["server"]), f"{HOST}:{ports['backend']}")


@functools.cache
def kept_password(folder: str, user: str) -> str:
    """Return the password of the data in ``folder``, or a new one if there is no data. Raises UsageError."""
    if not os.path.lexists(os.path.join(folder, DATA)):
        return os.urandom(16).hex()
    try:
        with open(os.path.join(folder, PASSWORD), encoding="ascii", errors="replace") as file:
            return file.read(1024).strip()
    except OSError as error:
        raise UsageError(
            f"{error.filename} cannot be read: {error.strerror}; expected the password of {user}"
        ) from None
