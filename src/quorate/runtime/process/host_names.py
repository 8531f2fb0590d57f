"""Host names that resolve only for one command and its descendants.

The command gets a mount namespace with its own ``/etc/hosts``, which C libraries, Java and Go all read. Linux allows
that without root, unless the distribution or a container's runtime forbids user namespaces. See user_namespaces(7).
"""

import os
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import cache, partial
from pathlib import Path
from typing import Final

from quorate.runtime.process import syscalls

_VARIABLE: Final = "QUORATE_HOSTS_FILE"
_HOSTS: Final = "/etc/hosts"
_NSCD: Final = "/var/run/nscd/socket"
"""The socket of nscd. The C library asks this daemon first, and the daemon reads the machine's own ``/etc/hosts``."""


@cache
def is_supported() -> bool:
    """Return whether a command can have its own ``/etc/hosts``, by starting such a command."""
    if not syscalls.has_namespaces() or os.path.exists(_NSCD):
        return False
    try:
        subprocess.run(["/bin/sh", "-c", ":"], preexec_fn=preexec({_VARIABLE: _HOSTS}), check=True)
    except subprocess.SubprocessError:
        return False
    return True


@contextmanager
def provided(addresses: Mapping[str, str]) -> Iterator[dict[str, str]]:
    """Write a temporary hosts file with ``addresses``, and yield the environment variables that point to it.

    ``preexec`` reads those variables. Use this function only if ``is_supported`` returns True.
    """
    if not addresses:
        yield {}
        return
    lines = [f"{address} {name}" for name, address in addresses.items()]
    for line in Path(_HOSTS).read_text(errors="replace").splitlines():
        # Remove our names from the machine's entries, because a resolver would otherwise return both addresses.
        lines.append(" ".join(word for word in line.split() if word.lower() not in addresses))
    with tempfile.NamedTemporaryFile("w", prefix="quorate-hosts-") as file:
        os.fchmod(file.fileno(), 0o644)
        print(*lines, sep="\n", file=file, flush=True)
        yield {_VARIABLE: file.name}


def preexec(environment: Mapping[str, str]) -> Callable[[], None] | None:
    """Return the ``preexec_fn`` for a command with this environment, or None if it needs no extra host names."""
    path = environment.get(_VARIABLE)
    return partial(syscalls.mount_privately, path, _HOSTS) if path else None
