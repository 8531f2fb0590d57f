"""Chooses how the commands are kept from the user's own servers and files, or stops the search if nothing can.

Namespaces come first, because the kernel implements the whole network there, and an overlay can discard changes to
files. A seccomp filter works where namespaces are forbidden, as on Ubuntu 24.04 and in most containers. It cannot
replace them everywhere: it needs a newer kernel, and a process can have only one filter that a program answers.
"""

import logging
import os
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import NamedTuple

from quorate.errors import UsageError
from quorate.explore.network import seccomp
from quorate.explore.network.filtered import BuildNetwork, FilteredNetwork
from quorate.explore.network.gateway import Gateway
from quorate.explore.network.names import Names
from quorate.explore.network.namespaces import Namespaces
from quorate.explore.network.networks import NamespaceNetwork, Network, PrivateNetwork
from quorate.explore.network.read_only_files import ReadOnlyFiles
from quorate.explore.network.unix_sockets import RESOLVERS, UnixSockets
from quorate.faults.forwarder import Address

log = logging.getLogger(__name__)


class IsolationError(UsageError):
    """The system offers no way to keep a command from the user's own servers."""


class Protection(NamedTuple):
    """The things that the commands must leave alone, besides the machine's ports."""

    allowed_sockets: Sequence[str]
    """Patterns for the machine's Unix sockets that they may use."""
    read_only: Sequence[Path]
    project_sockets: Iterable[Path]
    """The sockets in the project. One may belong to a container, whose sockets procfs does not list."""
    overlaid: Path | None = None
    """A folder whose changes should be discarded."""


class Isolation(NamedTuple):
    """Creates the private networks of one search."""

    new_network: Callable[[Names, Mapping[Address, Gateway]], PrivateNetwork]
    names: Names
    view_of: Callable[[Path], Path]
    """Returns the path at which the search sees a folder as the networks' processes do."""


def isolate(protection: Protection, folder: Path, cleanup: ExitStack) -> Isolation:
    """Return the first mechanism that works. Raises IsolationError."""
    unix = UnixSockets(protection.allowed_sockets)
    hidden = list(unix.foreign(protection.project_sockets))
    for overlaid in dict.fromkeys([protection.overlaid, None]):
        try:
            namespaces = cleanup.enter_context(closing(Namespaces(folder, overlaid, protection.read_only, hidden)))
            return Isolation(partial(NamespaceNetwork, namespaces), Names(), namespaces.view_of)
        except OSError as error:
            without_namespaces = error
            if overlaid:
                log.warning("quorate: generated requests may change files in %s (no overlay: %s)", overlaid, error)
    try:
        seccomp.require_support()
    except OSError as error:
        raise IsolationError(
            "nothing was run, because the commands could reach your own servers and files. This system offers "
            f"neither namespaces ({without_namespaces}) nor a seccomp filter ({error}). "
            "If the application takes all its addresses from the search's variables, pass --host-network"
        ) from None
    files = ReadOnlyFiles(protection.read_only)
    return Isolation(partial(FilteredNetwork, unix, files), Names.of_machine(), Path)


def build_network(protection: Protection, refused_ports: Collection[int]) -> Network:
    """Return a network that reaches the package registries, but not the user's servers. Raises IsolationError."""
    try:
        seccomp.require_support()
    except OSError as error:
        raise IsolationError(
            f"nothing was run, because build could reach your own servers. It needs a seccomp filter, but {error}. "
            "Run that command yourself and remove it from the scenario, or pass --host-network"
        ) from None
    agent = filter(None, [os.environ.get("SSH_AUTH_SOCK")])  # Git needs it for private packages.
    unix = UnixSockets([*protection.allowed_sockets, *RESOLVERS, *agent])
    return BuildNetwork(unix, ReadOnlyFiles(protection.read_only), refused_ports)
