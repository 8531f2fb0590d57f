"""Binds the unix sockets of an agent's HTTP API."""

import os
import shutil
import socket
from typing import Any

from quorate.errors import UsageError
from quorate.runtime.net import unix_socket
from quorate.servers.consul.config.model import UnixSockets


def bind(path: str, config: UnixSockets) -> socket.socket:
    """Return a bound socket with the configured owner, group and mode. Raises UsageError."""
    bound = unix_socket.bind(path)
    owner_names = {"user": config.user, "group": config.group}
    owner: dict[str, Any] = {kind: int(name) if name.isdigit() else name for kind, name in owner_names.items() if name}
    try:
        if owner:
            shutil.chown(path, **owner)
        os.chmod(path, config.mode)
    except (OSError, LookupError) as error:
        bound.close()
        raise UsageError(f"unix_sockets: cannot set the owner and mode of {path}: {error}") from None
    return bound
